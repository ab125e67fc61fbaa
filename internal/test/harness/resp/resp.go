// Package resp is a client of Redis' protocol for tests. It shows replies as they are.
package resp

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"time"
)

// timeout is how long a command may take. None of Kvasir's takes longer, but for WAIT.
const timeout = 20 * time.Second

// Conn is a connection.
type Conn struct {
	net.Conn
	r *bufio.Reader
}

// New returns a connection with what was dialled.
func New(conn net.Conn) *Conn { return &Conn{conn, bufio.NewReader(conn)} }

// Encode returns a command as clients send it.
func Encode(args ...string) []byte {
	b := fmt.Appendf(nil, "*%d\r\n", len(args))
	for _, a := range args {
		b = fmt.Appendf(b, "$%d\r\n%s\r\n", len(a), a)
	}
	return b
}

// Do sends a command and returns the reply.
func (c *Conn) Do(args ...string) (string, error) {
	if err := c.Send(Encode(args...)); err != nil {
		return "", err
	}
	return c.Receive()
}

// Send sends bytes, within 20 s.
func (c *Conn) Send(b []byte) error {
	if err := c.SetDeadline(time.Now().Add(timeout)); err != nil {
		return err
	}
	_, err := c.Write(b)
	return err
}

// Receive returns the next reply, of version 2 or 3 of the protocol. With an error, it returns what there was of it.
// Each reply has 20 s, so that a long pipeline may take as long as a busy machine needs.
func (c *Conn) Receive() (string, error) {
	_ = c.SetDeadline(time.Now().Add(timeout)) // if the connection is closed, what has come is still read
	line, err := c.r.ReadString('\n')
	if err != nil || len(line) < 3 {
		return line, err
	}
	n, _ := strconv.Atoi(line[1 : len(line)-2])
	switch line[0] {
	case '$', '=':
		if n < 0 {
			return line, nil
		}
		b := make([]byte, n+2)
		_, err := io.ReadFull(c.r, b)
		return line + string(b), err
	case '%':
		n *= 2
		fallthrough
	case '*', '~', '>':
		parts := []string{line}
		for i := 0; i < n && err == nil; i++ {
			line, err = c.Receive()
			parts = append(parts, line)
		}
		return strings.Join(parts, ""), err
	}
	return line, nil
}
