package gossip

import "fmt"

// RequireKey returns an error if a process with TLS would gossip with other machines without a key. TLS does not cover gossip, so any
// machine could list the members, and forge the states that they report.
func RequireKey(hasTLS bool, listen, key string) error {
	host := hostOf(listen)
	onlyThisMachine := isLoopback(host) || host == "localhost"
	if !hasTLS || key != "" || onlyThisMachine {
		return nil
	}
	return fmt.Errorf("gossip_key is missing, and TLS does not protect gossip, so any machine could read and forge it at %s: "+
		"create a key with head -c 32 /dev/urandom | base64, and give the same one to every node and orchestrator. "+
		`If you are upgrading, see the upgrade step "run TLS without a gossip key" in docs/CHANGELOG.md`, listen)
}
