package capacity

import "time"

// Default returns 3 to 12 nodes at 70% CPU, with cooldowns of five minutes.
func Default() Rules {
	return Rules{MinCapacity: 3, MaxCapacity: 12, TargetCPU: 0.7, ScaleUpCooldown: 5 * time.Minute, ScaleDownCooldown: 5 * time.Minute}
}
