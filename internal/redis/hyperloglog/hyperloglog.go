// Package hyperloglog estimates how many different elements were added (Flajolet et al., 2007), with the estimator of Ertl ("New cardinality
// estimation algorithms for HyperLogLog sketches", 2017). Hash, registers and encodings are those of Redis, so either can read the strings of
// the other, and both count the same.
//
//	"HYLL" encoding(1) 0(3) count(8, little-endian; its highest bit says that it is out of date) registers
//	dense   6 bits for each register, from the lowest bit on
//	sparse  runs: 00nnnnnn and 01nnnnnn nnnnnnnn are n+1 zeros, and 1vvvvvnn is n+1 times the value v+1
package hyperloglog

import (
	"encoding/binary"
	"errors"
	"math"
	"math/bits"
	"slices"
)

const (
	indexBits, valueBits = 14, 64 - indexBits
	registers            = 1 << indexBits

	magic, headerBytes = "HYLL", 16
	dense, sparse      = 0, 1
	denseBytes         = headerBytes + registers*6/8
	maxSparseBytes     = 3000
	maxSparseValue     = 32
)

// The errors of Decode.
var (
	ErrOther   = errors.New("the string is no HyperLogLog")
	ErrDamaged = errors.New("the HyperLogLog is damaged")
)

// Sketch has the registers. The zero value is empty.
type Sketch struct {
	values [registers]uint8
	dense  bool
}

// Merge adds the elements of an encoded sketch.
func (s *Sketch) Merge(b []byte) error {
	if len(b) < headerBytes || string(b[:len(magic)]) != magic || b[4] > sparse || b[4] == dense && len(b) != denseBytes {
		return ErrOther
	}
	encoding, b, i := b[4], b[headerBytes:], 0
	if encoding == dense {
		for s.dense = true; i < registers; i += 4 {
			four := uint32(b[i/4*3]) | uint32(b[i/4*3+1])<<8 | uint32(b[i/4*3+2])<<16
			for j := range 4 {
				s.values[i+j] = max(s.values[i+j], uint8(four>>(6*j))&63)
			}
		}
		return nil
	}
	for ; len(b) > 0 && i <= registers; b = b[1:] {
		switch op := b[0]; {
		case op < 0x40:
			i += int(op) + 1
		case op >= 0x80:
			for range op&3 + 1 {
				if i++; i <= registers {
					s.values[i-1] = max(s.values[i-1], op>>2&31+1)
				}
			}
		case len(b) < 2:
			return ErrDamaged
		default:
			i, b = i+int(op&63)<<8+int(b[1])+1, b[1:]
		}
	}
	if i != registers {
		return ErrDamaged
	}
	return nil
}

// Add adds an element, and reports whether a register has changed.
func (s *Sketch) Add(element []byte) bool {
	hash := murmur64A(element)
	register, value := &s.values[hash%registers], uint8(bits.TrailingZeros64(hash>>indexBits|1<<valueBits)+1)
	if value <= *register {
		return false
	}
	*register = value
	return true
}

// Encode returns the string. Once a sketch is dense, it stays so.
func (s *Sketch) Encode() []byte {
	b := append([]byte(magic), sparse, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0x80)
	for i := 0; i < registers && !s.dense; {
		value, n := s.values[i], 1
		for i+n < registers && s.values[i+n] == value && (value == 0 || n < 4) {
			n++
		}
		switch i += n; {
		case value > 0:
			b = append(b, 0x80|(value-1)<<2|byte(n-1))
		case n <= 64:
			b = append(b, byte(n-1))
		default:
			b = append(b, 0x40|byte((n-1)>>8), byte(n-1))
		}
		s.dense = value > maxSparseValue || len(b) > maxSparseBytes
	}
	if s.dense {
		b, b[4] = b[:headerBytes], dense
		for v := range slices.Chunk(s.values[:], 4) {
			b = append(b, v[0]|v[1]<<6, v[1]>>2|v[2]<<4, v[2]>>4|v[3]<<2)
		}
	}
	return b
}

// Count returns the estimate, whose standard error is 0.81%.
func (s *Sketch) Count() int64 {
	var histogram [64]float64
	for _, value := range s.values {
		histogram[value]++
	}
	z := registers * tau((registers-histogram[valueBits+1])/registers)
	for value := valueBits; value >= 1; value-- {
		z = (z + histogram[value]) / 2
	}
	z += registers * sigma(histogram[0]/registers)
	return int64(min(math.Round(registers*registers/(2*math.Ln2)/z), 1<<62))
}

// sigma and tau are Ertl's corrections for the registers that are 0, and for those that are full.
func sigma(x float64) float64 {
	if x == 1 {
		return math.Inf(1)
	}
	for sum, weight := x, 1.0; ; weight *= 2 {
		x *= x
		before := sum
		if sum += x * weight; sum == before {
			return sum
		}
	}
}

func tau(x float64) float64 {
	if x == 0 || x == 1 {
		return 0
	}
	for sum, weight := 1-x, 0.5; ; weight /= 2 {
		x = math.Sqrt(x)
		before := sum
		if sum -= (1 - x) * (1 - x) * weight; sum == before {
			return sum / 3
		}
	}
}

// murmur64A is Appleby's MurmurHash64A, with the seed of Redis.
func murmur64A(b []byte) uint64 {
	const seed, factor, shift = 0xadc83b19, 0xc6a4a7935bd1e995, 47
	hash := seed ^ uint64(len(b))*factor
	for ; len(b) >= 8; b = b[8:] {
		word := binary.LittleEndian.Uint64(b) * factor
		hash = (hash ^ (word^word>>shift)*factor) * factor
	}
	if len(b) > 0 {
		var last [8]byte
		copy(last[:], b)
		hash = (hash ^ binary.LittleEndian.Uint64(last[:])) * factor
	}
	hash = (hash ^ hash>>shift) * factor
	return hash ^ hash>>shift
}
