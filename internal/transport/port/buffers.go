package port

import "net"

// The kernel enlarges the buffers of a busy connection to several MiB. They count as the process's memory, and all connections of a machine
// slow down once the sum of them is too large. So only the first connections of a port get buffers that grow.
const (
	// memoryPerGrowingConn is how much memory the process must have for each connection whose buffers may grow.
	memoryPerGrowingConn = 4 << 20
	// crowdedBufferBytes is enough for more than 100 MB a second at a round trip of half a millisecond. Linux doubles it.
	crowdedBufferBytes = 48 << 10
)

// crowded reports whether a port has so many connections that a further one gets small buffers. The gRPC port never has: it reads
// whatever flow control admits, and other nodes, which may be far away, use it too.
func (s *Set) crowded(k Kind, conns int64) bool {
	if k == GRPC || s.MemoryBytes == 0 {
		return false
	}
	return uint64(conns) >= s.MemoryBytes/memoryPerGrowingConn
}

// fixBuffers keeps the kernel from enlarging the buffers of a connection.
func fixBuffers(conn net.Conn) {
	if tcp, ok := conn.(*net.TCPConn); ok {
		// These fail only on a closed connection.
		_ = tcp.SetReadBuffer(crowdedBufferBytes)
		_ = tcp.SetWriteBuffer(crowdedBufferBytes)
	}
}
