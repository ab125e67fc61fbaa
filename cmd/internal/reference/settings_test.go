package reference

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
	"text/template"
	"time"

	"github.com/kvasirdb/kvasir/cmd/internal/process"
	"github.com/kvasirdb/kvasir/internal/control/orchestrator"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node"
)

func settingsFunctions(t *testing.T) template.FuncMap {
	return template.FuncMap{
		"cluster": clusterRows, "namespace": namespaceRows, "inheritance": inheritanceRows,
		"common": func() string { return processRows(t, new(process.DefaultCommon)) },
		"kvnode": func() string { return processRows(t, new(node.Defaults())) },
		"kvorch": func() string { return processRows(t, new(orchestrator.Defaults())) },
	}
}

func clusterRows() string {
	return lines(mapped(topology.SettingKeys(), func(k topology.Setting) string {
		return row(code(k.Name), code(k.Get(topology.DefaultSettings())), plain(k.Help), k.Allowed(), k.Effect)
	}))
}

func namespaceRows() string {
	return lines(mapped(topology.NamespaceSettingRows(), func(k topology.NamespaceSetting) string {
		help := plain(k.Help)
		switch k.Change {
		case topology.ChangedByConversion:
			help += ". Changing it [converts](../use/kinds.md) the namespace"
		case topology.ChangedAfterCreation:
			help += ". Only for `kvctl namespace set`"
		}
		return row(code("--"+k.Name), code(k.Default), help)
	}))
}

var inheritanceWords = map[topology.Inheritance]string{
	topology.NotInherited: "no", topology.AtCreation: "yes", topology.AfterRecords: "after the records", topology.AtTheEnd: "after the records",
	topology.Followed: "follows", topology.FollowedUpward: "follows upward", topology.Chosen: "you choose",
}

func inheritanceRows() string {
	return lines(mapped(topology.NamespaceSettingRows(), func(k topology.NamespaceSetting) string {
		by := func(heir topology.Heir) string { return inheritanceWords[k.Inheritance[heir]] }
		return row(code("--"+k.Name), by(topology.ForRestore), by(topology.ForStandby), by(topology.ForLink), by(topology.ForConversion))
	}))
}

func processRows(t *testing.T, defaults any) string {
	var rows []string
	for _, s := range process.SettingsOf(defaults) {
		if s.Help == "" {
			t.Errorf("the setting %s has no help tag", s.Key)
		}
		if !s.OfCluster {
			rows = append(rows, row(code(s.Key), code(defaultText(s)), plain(s.Help)))
		}
	}
	return lines(rows)
}

// defaultText writes a value as people would in a file. It is "" for a zero value.
func defaultText(s process.Setting) string {
	v := reflect.ValueOf(s.Value)
	if v.IsZero() {
		return ""
	}
	if d, isDuration := s.Value.(time.Duration); isDuration {
		return strings.ReplaceAll(strings.ReplaceAll(parse.DurationText(d), ".0", ""), " ", "")
	}
	if s.IsSize && v.Int()%(1<<20) == 0 {
		return fmt.Sprint(v.Int()>>20, "MiB")
	}
	return fmt.Sprint(s.Value)
}
