package dev

import (
	"fmt"
	"net"

	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/transport/port"
)

// insecureVariable is the setting insecure of kvnode. It also applies to the node that a container runs without other settings.
const insecureVariable = "KVNODE_INSECURE"

// parseInsecure returns whether a value of insecureVariable lets the node serve clients outside the container.
func parseInsecure(value string) (bool, error) {
	switch parse.OnOff(value) {
	case "on":
		return true, nil
	case "off", "":
		return false, nil
	}
	return false, fmt.Errorf("%s is %q: want on or off", insecureVariable, value)
}

// outsideRefusal is what clients outside the container are told. port.RefuseAll limits its length.
const outsideRefusal = "this is a container without TLS, so it serves no clients outside itself: run it with -e " + insecureVariable +
	"=on, and publish its ports only on loopback, as in -p 127.0.0.1:7400:7400 (see the upgrade steps in docs/CHANGELOG.md)"

// containerPorts are the ports of the node that people publish.
var containerPorts = [port.Kinds]string{port.GRPC: "7400", port.Admin: "7401", port.Redis: "7404", port.HTTP: "7405"}

// refuseOutside explains to clients at the container's other addresses why the node listens only on loopback, until stop is called.
// Docker forwards published ports to those addresses, so their clients would otherwise see only a connection that is reset.
//
// It skips an address on which it cannot listen. Clients get no explanation there, and no service either.
func refuseOutside() (stop func()) {
	var listeners []net.Listener
	addresses, _ := net.InterfaceAddrs()
	for _, address := range addresses {
		own, ok := address.(*net.IPNet)
		if !ok || own.IP.IsLoopback() {
			continue
		}
		for kind, number := range containerPorts {
			l, err := net.Listen("tcp", net.JoinHostPort(own.IP.String(), number))
			if err != nil {
				continue
			}
			listeners = append(listeners, l)
			go port.RefuseAll(port.Kind(kind), l, outsideRefusal)
		}
	}
	return func() {
		for _, l := range listeners {
			l.Close()
		}
	}
}
