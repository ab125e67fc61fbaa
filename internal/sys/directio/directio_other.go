//go:build !linux

package directio

import "errors"

// Reader exists on Linux only.
type Reader struct{}

func NewReader() (*Reader, error)                  { return nil, errors.ErrUnsupported }
func (*Reader) ReadAt(uintptr, []byte, int64) bool { return false }
func (*Reader) Close() error                       { return nil }
func Enable(uintptr) error                         { return errors.ErrUnsupported }
func Cached(uintptr, int64, int) (bool, error)     { return false, errors.ErrUnsupported }
func Probe() error                                 { return nil }
func ServeProbe()                                  {}
