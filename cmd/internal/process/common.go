package process

import (
	"reflect"

	"github.com/kvasirdb/kvasir/cmd/internal/shutdown"
	"github.com/kvasirdb/kvasir/internal/console"
	"github.com/kvasirdb/kvasir/internal/transport/access"
)

// Common are the settings that kvnode and kvorch have besides those of their servers.
type Common struct {
	Exposure              `yaml:",inline"`
	Log                   Log                  `yaml:"log"`
	Audit                 access.AuditSettings `yaml:"audit"`
	console.Settings      `yaml:",inline"`
	shutdown.StopSettings `yaml:",inline"`
}

// DefaultCommon has their defaults.
var DefaultCommon = Common{Log: DefaultLog, Audit: access.DefaultAudit, Settings: console.Defaults}

// Setting describes a setting of a process, for the manual.
type Setting struct {
	Key, Help string
	Value     any
	// IsSize is set if Value is a number of bytes. OfCluster is set for the first value of a setting of the cluster.
	IsSize, OfCluster bool
}

// SettingsOf lists the settings in a configuration, to which cfg points.
func SettingsOf(cfg any) (all []Setting) {
	for _, f := range fields(reflect.ValueOf(cfg).Elem(), "") {
		all = append(all, Setting{Key: f.key, Help: f.help, Value: f.value.Interface(), IsSize: f.isSize(), OfCluster: f.found != nil})
	}
	return all
}
