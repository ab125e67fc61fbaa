package provision

import (
	"slices"
	"testing"

	"github.com/kvasirdb/kvasir/internal/sys/masterkey"
)

func TestLaunchedNodesGetTheSourceOfKeys(t *testing.T) {
	for want, source := range map[string]masterkey.Source{
		"KVNODE_ENCRYPTION__KEY_FILE=/keys":               {KeyFile: "/keys"},
		"KVNODE_ENCRYPTION__KEY_COMMAND=/bin/get,the key": {KeyCommand: []string{"/bin/get", "the key"}},
	} {
		if got := (&Config{Encryption: source}).nodeEnvironment(); !slices.Equal(got, []string{want}) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
