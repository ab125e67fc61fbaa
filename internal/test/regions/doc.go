// Package regions has only tests. They simulate linked clusters, standbys, conversions, and clusters over several regions, and operate them
// by kvctl.
package regions
