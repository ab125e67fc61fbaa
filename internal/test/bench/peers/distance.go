package main

import (
	"errors"
	"io"
	"net"
	"time"

	"github.com/kvasirdb/kvasir/internal/transport/wan"
)

// distance puts a delay between the replicas of another system, by a proxy in front of each. The zero value adds none.
type distance struct {
	// delay is what a proxy waits, there and back.
	delay     time.Duration
	listeners []net.Listener
}

// distanceOf returns a distance at which a round trip takes so much longer, including the work of the proxy. Kvasir's own emulation, which
// needs no sockets, adds its work to the delay.
func distanceOf(roundTrip time.Duration) (distance, error) {
	if roundTrip == 0 {
		return distance{}, nil
	}
	echo, err := net.Listen("tcp", address(0))
	if err != nil {
		return distance{}, err
	}
	defer echo.Close()
	go func() {
		for conn, err := echo.Accept(); err == nil; conn, err = echo.Accept() {
			_, _ = io.Copy(conn, conn) // until ping has ended
			conn.Close()
		}
	}()
	d, port := distance{delay: roundTrip}, echo.Addr().(*net.TCPAddr).Port
	defer d.close()
	far, err := d.reach(port)
	if err != nil {
		return distance{}, err
	}
	direct, err1 := ping(port)
	delayed, err2 := ping(far)
	return distance{delay: max(2*roundTrip-(delayed-direct), time.Microsecond)}, errors.Join(err1, err2)
}

// ping returns the median time in which a port echoes a byte.
func ping(port int) (time.Duration, error) {
	conn, err := net.Dial("tcp", address(port))
	if err != nil {
		return 0, err
	}
	defer conn.Close()
	times, one := make([]float64, 200), []byte{0}
	for i := 0; i < len(times) && err == nil; i++ {
		began := time.Now()
		if _, err = conn.Write(one); err == nil {
			_, err = conn.Read(one)
		}
		times[i] = float64(time.Since(began))
	}
	return time.Duration(median(times)), err
}

// reach returns the port at which other replicas reach a port.
func (d *distance) reach(port int) (int, error) {
	if d.delay == 0 {
		return port, nil
	}
	l, err := net.Listen("tcp", address(0))
	if err != nil {
		return 0, err
	}
	d.listeners = append(d.listeners, l)
	go wan.Proxy(l, address(port), d.delay)
	return l.Addr().(*net.TCPAddr).Port, nil
}

func (d *distance) close() {
	for _, l := range d.listeners {
		l.Close()
	}
}
