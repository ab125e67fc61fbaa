package port

import (
	"errors"
	"net"
	"sync"
)

// Merge returns a listener that accepts the connections of two, so that they share the limits of one port. Its address is that of
// the first listener, and closing it closes both.
func Merge(first, second net.Listener) net.Listener {
	m := &merged{all: []net.Listener{first, second}, accepted: make(chan accepted), closed: make(chan struct{})}
	for _, l := range m.all {
		go m.forward(l)
	}
	return m
}

type merged struct {
	all []net.Listener
	// accepted has no buffer, so a caller that pauses after an error also pauses the listeners.
	accepted chan accepted
	closed   chan struct{}
	closing  sync.Once
}

type accepted struct {
	conn net.Conn
	err  error
}

func (m *merged) forward(l net.Listener) {
	for {
		conn, err := l.Accept()
		select {
		case m.accepted <- accepted{conn, err}:
		case <-m.closed:
			if err == nil {
				conn.Close()
			}
			return
		}
	}
}

// Accept implements net.Listener.
func (m *merged) Accept() (net.Conn, error) {
	select {
	case a := <-m.accepted:
		return a.conn, a.err
	case <-m.closed:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener.
func (m *merged) Close() (err error) {
	m.closing.Do(func() { close(m.closed) })
	for _, l := range m.all {
		err = errors.Join(err, l.Close())
	}
	return err
}

// Addr implements net.Listener.
func (m *merged) Addr() net.Addr { return m.all[0].Addr() }
