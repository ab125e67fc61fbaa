package rdb

import "strings"

// Slots is the number of hash slots of each Redis Cluster.
const Slots = 16384

// Slot returns the hash slot of a key.
func Slot(key string) int {
	if _, rest, found := strings.Cut(key, "{"); found && strings.IndexByte(rest, '}') > 0 {
		key = rest[:strings.IndexByte(rest, '}')]
	}
	var crc uint16 // of XMODEM
	for i := range 8 * len(key) {
		crc = crc<<1 ^ (crc>>15^uint16(key[i/8]>>(7-i%8)&1))*0x1021
	}
	return int(crc % Slots)
}
