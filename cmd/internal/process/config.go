// Package process contains what the programs kvnode and kvorch have in common: their configuration, their logs and
// their command lines. No other package reads flags, configuration files or the environment.
package process

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"net"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/go-viper/mapstructure/v2"
	"github.com/knadh/koanf/parsers/yaml"
	"github.com/knadh/koanf/providers/env/v2"
	"github.com/knadh/koanf/providers/posflag"
	"github.com/knadh/koanf/v2"
	"github.com/spf13/pflag"

	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/core/yamlfile"
)

// field is a setting in a configuration.
type field struct {
	key, help string
	value     reflect.Value
	// number is set for a text that stands for a number, such as a percentage. A file may then contain a number.
	number bool
	// onOff is set for a text that can be on or off. It may then be written as true or false.
	onOff bool
	// bare is the value of a flag that is given without one, or "" if it needs one.
	bare string
	// mayBeEmpty is set if an empty text is a value of the setting.
	mayBeEmpty bool
	// optional settings are printed only if they are set.
	optional bool
	// found is set for a setting of a new cluster. It changes the configuration to value, which is a copy.
	found func(value any) error
}

// fields lists the settings of a configuration. Names of nested ones are joined by dots. They come from the yaml
// tags of exported fields, and help texts from the help tags. The cluster's settings have none: they list themselves.
func fields(v reflect.Value, prefix string) []field {
	if v.Type() == reflect.TypeFor[topology.Settings]() {
		return clusterFields(v.Addr().Interface().(*topology.Settings), prefix)
	}
	var out []field
	for i := range v.NumField() {
		f := v.Type().Field(i)
		name, opts, _ := strings.Cut(f.Tag.Get("yaml"), ",")
		switch {
		case opts == "inline":
			// As in Go, a field hides an inline one of the same name.
			out = append(out, slices.DeleteFunc(fields(v.Field(i), prefix), func(inline field) bool {
				return slices.ContainsFunc(out, func(own field) bool { return own.key == inline.key })
			})...)
		case name == "" || name == "-":
		case f.Type.Kind() == reflect.Struct:
			out = append(out, fields(v.Field(i), prefix+name+".")...)
		default:
			out = append(out, field{
				key: prefix + name, help: f.Tag.Get("help"), value: v.Field(i), onOff: f.Tag.Get("onoff") != "", bare: f.Tag.Get("bare"),
				number: f.Tag.Get("number") != "", mayBeEmpty: f.Tag.Get("empty") != "" || f.Type.Kind() == reflect.Slice || f.Type.Kind() == reflect.String && v.Field(i).IsZero(), optional: opts == "omitempty",
			})
		}
	}
	return out
}

// clusterFields lists the settings of a new cluster. Whole numbers and durations are such, all others are texts.
func clusterFields(s *topology.Settings, prefix string) (out []field) {
	for _, k := range topology.SettingKeys() {
		value := k.Value(*s)
		switch value.(type) {
		case float64, string:
			value = k.Get(*s)
		}
		v := reflect.New(reflect.TypeOf(value)).Elem()
		v.Set(reflect.ValueOf(value))
		out = append(out, field{key: prefix + k.Name, help: k.Help, value: v, onOff: k.TakesBooleans(), number: v.Kind() == reflect.String, found: func(value any) error { return k.Found(s, value) }})
	}
	return out
}

// addFlags adds a flag for every setting, with the value in cfg as its default. Only files can contain lists of
// tables, so these have no flags.
func addFlags(fs *pflag.FlagSet, cfg any) {
	for _, f := range fields(reflect.ValueOf(cfg).Elem(), "") {
		switch v := f.value.Interface().(type) {
		case string:
			fs.String(f.key, v, f.help)
			fs.Lookup(f.key).NoOptDefVal = f.bare
		case int:
			fs.Int(f.key, v, f.help)
		case int64:
			fs.Int64(f.key, v, f.help)
		case float64:
			fs.Float64(f.key, v, f.help)
		case time.Duration:
			fs.Duration(f.key, v, f.help)
		case []string:
			fs.StringSlice(f.key, v, f.help)
		}
		if f.isDuration() || f.isSize() {
			flag := fs.Lookup(f.key)
			flag.Value = normalizedFlag{flag.Value, f}
		}
	}
}

// normalizedFlag is a flag that accepts the same texts as plain.
type normalizedFlag struct {
	pflag.Value
	field field
}

func (f normalizedFlag) Set(text string) error {
	text, err := f.field.plain(text)
	if err != nil {
		return err
	}
	return f.Value.Set(text)
}

func (f field) isDuration() bool { return f.value.Type() == reflect.TypeFor[time.Duration]() }

// isSize reports whether a setting is a number of bytes: the names of all of these contain bytes.
func (f field) isSize() bool {
	return f.value.CanInt() && !f.isDuration() && strings.Contains(f.key, "bytes")
}

// plain converts sizes and durations that people write (64MiB, 2w) to a number of bytes, or to hours, minutes and
// seconds. It returns other texts unchanged.
func (f field) plain(text string) (string, error) {
	switch {
	case f.isDuration():
		d, err := parse.Duration(text)
		return d.String(), err
	case f.isSize():
		if _, err := strconv.ParseInt(text, 0, 64); err == nil {
			return text, nil
		}
		n, err := parse.Size(text)
		return strconv.FormatInt(n, 10), err
	case f.value.Kind() == reflect.Slice:
		return strings.Join(trimmed(strings.Split(text, ",")), ","), nil
	}
	return text, nil
}

// trimmed returns a list without spaces around its items.
func trimmed(list []string) []string {
	out := make([]string, len(list))
	for i, s := range list {
		out[i] = strings.TrimSpace(s)
	}
	return out
}

// normalize applies plain to all values of a file, the environment and the flags.
func normalize(k *koanf.Koanf, all []field) error {
	var errs []error
	for _, f := range all {
		given := k.Get(f.key)
		text, isText := given.(string)
		list, isList := given.([]string) // of a flag
		var plain any
		var err error
		switch v := reflect.ValueOf(given); {
		case isList:
			plain = trimmed(list)
		case f.onOff && (isText || v.Kind() == reflect.Bool):
			plain = parse.OnOff(fmt.Sprint(given))
		case isText:
			plain, err = f.plain(text)
		case f.number && v.CanInt():
			plain = strconv.FormatInt(v.Int(), 10)
		case f.number && v.CanFloat():
			plain = strconv.FormatFloat(v.Float(), 'f', -1, 64)
		default:
			continue
		}
		if err == nil {
			err = k.Set(f.key, plain)
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("%s is %q: %w", f.key, given, err))
		}
	}
	return errors.Join(errs...)
}

// ofKubernetes matches variables, without their prefix, that Kubernetes sets in every container for a Service with
// the name of the program. It does not match those of other Services, such as KVNODE_DATA_PORT, because they could
// be misspelt settings.
var ofKubernetes = regexp.MustCompile(`^(SERVICE_HOST|SERVICE_PORT(_.*)?|PORT(_.*)?)$`)

// load changes the defaults in cfg to the settings of a file, of the environment and of the flags, in this order.
// An unknown setting in the file is an error. An unknown variable is only a warning, because other programs may
// have set it. An empty variable is not set, unless its setting may be empty: Kubernetes gives one for a label that a machine lacks.
func load(cfg any, path, envPrefix string, environ func() []string, flags *pflag.FlagSet) (warnings []string, _ error) {
	all := fields(reflect.ValueOf(cfg).Elem(), "")
	var keys []string
	for _, f := range all {
		keys = append(keys, f.key)
	}
	k := koanf.New(".")
	if path != "" {
		text, err := os.ReadFile(path)
		if err == nil {
			err = k.Load(content(text), yaml.Parser())
		}
		if err == nil {
			err = unknown(k, keys)
		}
		if err != nil {
			return nil, fmt.Errorf("configuration file %s: %w", path, yamlfile.Explain(text, err))
		}
		if err := yamlfile.CheckOneDocument(text); err != nil { // only a warning, because processes have started with such files
			warnings = append(warnings, fmt.Sprintf("configuration file %s: %v", path, err))
		}
	}
	var strange []string
	if err := k.Load(env.Provider(".", env.Opt{
		Prefix:      envPrefix,
		EnvironFunc: environ,
		TransformFunc: func(name, value string) (string, any) {
			end := strings.TrimPrefix(name, envPrefix)
			key := strings.ReplaceAll(strings.ToLower(end), "__", ".")
			if i := slices.Index(keys, key); i >= 0 {
				if value == "" && !all[i].mayBeEmpty {
					return "", nil
				}
				return key, value
			}
			if !ofKubernetes.MatchString(end) {
				strange = append(strange, name)
			}
			return "", nil
		},
	}), nil); err != nil {
		return nil, fmt.Errorf("environment variables %s*: %w", envPrefix, err)
	}
	given := koanf.New(".")
	if err := given.Load(posflag.ProviderWithFlag(flags, ".", nil, func(f *pflag.Flag) (string, any) {
		if !f.Changed || !slices.Contains(keys, f.Name) {
			return "", nil
		}
		return f.Name, posflag.FlagVal(flags, f)
	}), nil); err != nil {
		return nil, err
	}
	if err := k.Merge(given); err != nil {
		return nil, err
	}
	if err := normalize(k, all); err != nil {
		return nil, err
	}
	if err := found(k, all); err != nil {
		return nil, err
	}
	if err := decode(k, "", cfg); err != nil {
		return nil, err
	}
	return append(warnings, aboutVariables(strange, keys, envPrefix)...), checkListens(fields(reflect.ValueOf(cfg).Elem(), ""))
}

// content is a file that was read. It implements koanf.Provider.
type content []byte

func (c content) ReadBytes() ([]byte, error)    { return c, nil }
func (c content) Read() (map[string]any, error) { return nil, errors.ErrUnsupported }

// found moves the settings of a new cluster to the configuration.
func found(k *koanf.Koanf, all []field) error {
	var errs []error
	for _, f := range all {
		if f.found == nil || !k.Exists(f.key) {
			continue
		}
		given := k.Get(f.key) // nil for a key without a value
		err := decode(k, f.key, f.value.Addr().Interface())
		if e := new(mapstructure.DecodeError); errors.As(err, &e) {
			err = e.Unwrap() // it would name the setting once more
		}
		if err == nil {
			err = f.found(f.value.Interface())
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("%s is %q: %w", f.key, fmt.Sprint(cmp.Or(given, any(""))), err))
		}
		k.Delete(f.key)
	}
	return errors.Join(errs...)
}

// maxNamed is the number of variables that a warning names.
const maxNamed = 5

// aboutVariables returns warnings about variables that look like settings.
func aboutVariables(strange, keys []string, envPrefix string) (warnings []string) {
	var known, others []string
	for _, key := range keys {
		known = append(known, envPrefix+strings.ToUpper(strings.ReplaceAll(key, ".", "__")))
	}
	for _, name := range slices.Sorted(slices.Values(strange)) {
		if like := parse.Nearest(name, known); like != "" {
			warnings = append(warnings, fmt.Sprintf("unknown environment variable %s is ignored: did you mean %s?", name, like))
		} else {
			others = append(others, name)
		}
	}
	if len(others) == 0 {
		return warnings
	}
	named := strings.Join(others[:min(len(others), maxNamed)], ", ")
	if more := len(others) - maxNamed; more > 0 {
		named += fmt.Sprintf(" and %d more", more)
	}
	return append(warnings, "unknown environment variables are ignored: "+named)
}

// checkListens returns an error if two settings have the same address, because a process listens on all of them.
func checkListens(all []field) error {
	type listen struct{ key, host, port string }
	var seen []listen
	var errs []error
	for _, f := range all {
		host, port, ok := f.listensAt()
		if !ok {
			continue // Validate refuses a malformed address
		}
		for _, s := range seen {
			if s.port == port && (s.host == host || allInterfaces(s.host) || allInterfaces(host)) {
				errs = append(errs, fmt.Errorf("%s: %s is already used by %s: choose another port", f.key, f.value, s.key))
			}
		}
		seen = append(seen, listen{f.key, host, port})
	}
	return errors.Join(errs...)
}

// allInterfaces reports whether a host stands for all interfaces of the machine.
func allInterfaces(host string) bool {
	ip := net.ParseIP(host)
	return host == "" || ip != nil && ip.IsUnspecified()
}

// unknown returns an error with the settings that do not exist.
func unknown(k *koanf.Koanf, keys []string) error {
	var errs []error
	for _, have := range k.Keys() {
		if slices.Contains(keys, have) {
			continue
		}
		if slices.ContainsFunc(keys, func(key string) bool { return strings.HasPrefix(key, have+".") }) {
			errs = append(errs, fmt.Errorf("%s has no settings below it: indent them on the next lines, or delete it", have))
		} else if like := parse.Nearest(have, keys); like != "" {
			errs = append(errs, fmt.Errorf("unknown key %q: did you mean %s?", have, like))
		} else {
			errs = append(errs, fmt.Errorf("unknown key %q", have))
		}
	}
	return errors.Join(errs...)
}

// decode writes the settings below a key to a configuration, or that of the key itself.
func decode(k *koanf.Koanf, key string, to any) error {
	return k.UnmarshalWithConf(key, to, koanf.UnmarshalConf{Tag: "yaml", DecoderConfig: &mapstructure.DecoderConfig{
		DecodeHook:       mapstructure.ComposeDecodeHookFunc(exact, mapstructure.StringToTimeDurationHookFunc(), mapstructure.StringToSliceHookFunc(",")),
		Result:           to,
		TagName:          "yaml",
		Squash:           true,
		ErrorUnused:      true,
		WeaklyTypedInput: true,
		ZeroFields:       true,
	}})
}

// exact refuses values that weak typing would change. Typing has to be weak, because the environment only contains
// text.
func exact(from, to reflect.Value) (any, error) {
	v := from.Interface()
	text, isText := v.(string)
	_, isBool := v.(bool)
	_, isDuration := v.(time.Duration)
	switch {
	case to.Type() == reflect.TypeFor[time.Duration]():
		if !isText && !isDuration && !from.IsZero() {
			return nil, fmt.Errorf("%v has no unit: want for example %[1]vs", v)
		}
	case to.Kind() == reflect.String:
		if !isText {
			return nil, errors.New("the value is not a string: put it in quotes") // it may be a secret
		}
		if strings.TrimSpace(text) != text {
			return nil, errors.New("the value begins or ends with white space")
		}
	case (to.CanInt() || to.CanFloat()) && isBool:
		return nil, fmt.Errorf("%v is not a number", v)
	case to.CanInt() && from.CanFloat() && from.Float() != math.Trunc(from.Float()):
		return nil, fmt.Errorf("%v is not a whole number", v)
	}
	return v, nil
}
