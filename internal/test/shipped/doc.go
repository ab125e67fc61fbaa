// Package shipped tests the programs of the deb under the limits of its systemd units, and the image under those of the chart, with more
// data than memory. make test-shipped builds both, and runs it.
package shipped
