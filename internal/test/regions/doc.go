// Package regions has only tests. They simulate linked clusters, and clusters over several regions, and operate them by kvctl.
package regions
