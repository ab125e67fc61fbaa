package rpc

import (
	"slices"
	"sync"
)

// headerBytes is room for what surrounds a value in a message, since the size of values is often a power of two.
const headerBytes = 8 << 10

// bufferSizes are the capacities of buffers. The buffer of a large message is at most about twice as large as the message.
var bufferSizes = [...]int{1 << 8, 1 << 12, 1 << 14, 1 << 15, 1 << 16, 1 << 17, 1 << 18, 1 << 19,
	1<<20 + headerBytes, 1<<21 + headerBytes, 1<<22 + headerBytes, 1<<23 + headerBytes, 1<<24 + headerBytes, 1<<25 + headerBytes, maxMessageBytes + frameHeader}

// bufferPool is a mem.BufferPool for buffers that are filled completely. gRPC's pools clear each buffer first.
type bufferPool [len(bufferSizes)]sync.Pool

// messageBuffers has the buffers that messages are encoded into.
var messageBuffers = &bufferPool{}

// Get returns a buffer of a size. It contains bytes of earlier messages.
func (p *bufferPool) Get(size int) *[]byte {
	if i, _ := slices.BinarySearch(bufferSizes[:], size); i < len(p) {
		buf, ok := p[i].Get().(*[]byte)
		if !ok {
			buf = new(make([]byte, bufferSizes[i]))
		}
		*buf = (*buf)[:size]
		return buf
	}
	return new(make([]byte, size))
}

// Put takes back a buffer that Get has returned.
func (p *bufferPool) Put(buf *[]byte) {
	if i, ours := slices.BinarySearch(bufferSizes[:], cap(*buf)); ours {
		p[i].Put(buf)
	}
}
