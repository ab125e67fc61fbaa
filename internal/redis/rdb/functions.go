package rdb

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
)

// functionsVersion is that of Redis 7.0, the first with functions. Every later Redis and Valkey accepts it.
const functionsVersion = 10

// DumpFunctions returns the payload of FUNCTION DUMP for the code of some libraries.
func DumpFunctions(libraries []string) []byte {
	var w writer
	for _, code := range libraries {
		w = append(w, opFunction)
		w.text(code)
	}
	b := binary.LittleEndian.AppendUint16(w, functionsVersion)
	return binary.LittleEndian.AppendUint64(b, checksum(0, b))
}

// ErrNoFunction is the error of a payload that has something else than libraries.
var ErrNoFunction = errors.New("given type is not a function")

// RestoreFunctions yields the code of each library in a payload of FUNCTION DUMP. An error of yield is returned as it is.
func RestoreFunctions(payload []byte, yield func(code string) error) (err error) {
	end := len(payload) - footerBytes
	if end < 0 || checksum(0, payload[:end+2]) != binary.LittleEndian.Uint64(payload[end+2:]) {
		return ErrChecksum
	}
	r := &reader{in: bufio.NewReader(bytes.NewReader(payload[:end]))}
	defer r.catch(&err)
	for r.offset < int64(end) {
		if r.byte() != opFunction {
			return ErrNoFunction
		}
		code := r.bytes()
		if code == nil {
			r.damaged("a library is longer than any value")
		}
		if err := yield(string(code)); err != nil {
			return err
		}
	}
	return nil
}
