// Package chart_test checks the chart without a cluster, by the rules of the API server.
package chart_test

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"text/template"

	"github.com/Masterminds/sprig/v3"
	"github.com/santhosh-tekuri/jsonschema/v6"
	"sigs.k8s.io/yaml"
)

const chart = "../../kvasir"

type values = map[string]any

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func parse(text string) (v values) {
	if err := yaml.UnmarshalStrict([]byte(text), &v); err != nil {
		panic(err)
	}
	return v
}

func read(path string) string { return string(must(os.ReadFile(path))) }

func overlay(base, over values) values {
	for name, v := range over {
		inner, isMap := v.(values)
		if old, wasMap := base[name].(values); isMap && wasMap {
			v = overlay(old, inner)
		}
		base[name] = v
	}
	return base
}

// render does what helm template does, for the release shop in the namespace prod. Helm itself takes minutes to build; the test of
// package cluster shows that it gives the same objects.
func render(given values, kubernetes string) (manifests, notes string, _ error) {
	return renderChart(chart, chart, given, kubernetes)
}

// renderChart renders a chart with the default values of another one, as helm upgrade --reuse-values does.
func renderChart(chart, defaultsOf string, given values, kubernetes string) (manifests, notes string, _ error) {
	all := overlay(parse(read(defaultsOf+"/values.yaml")), given)
	if err := must(jsonschema.NewCompiler().Compile(chart + "/values.schema.json")).Validate(all); err != nil {
		return "", "", err
	}
	templates := template.New("").Option("missingkey=error")
	include := func(name string, data any) (string, error) {
		var out strings.Builder
		err := templates.ExecuteTemplate(&out, name, data)
		return out.String(), err
	}
	must(templates.Funcs(sprig.TxtFuncMap()).Funcs(template.FuncMap{
		"include": include, "fromYaml": parse, "toYaml": func(v any) string { return strings.TrimSuffix(string(must(yaml.Marshal(v))), "\n") },
	}).ParseGlob(chart + "/templates/*"))
	root := values{
		"Values": all, "Release": values{"Name": "shop", "Namespace": "prod"},
		"Capabilities": values{"KubeVersion": values{"Version": cmp.Or(kubernetes, "v1.37.0")}},
	}
	notes, err := include("NOTES.txt", root)
	for _, file := range must(filepath.Glob(chart + "/templates/*.yaml")) {
		text, failure := include(filepath.Base(file), root)
		if err = errors.Join(err, failure); strings.TrimSpace(text) != "" {
			manifests += "---\n" + strings.TrimPrefix(strings.TrimSpace(text), "---\n") + "\n"
		}
	}
	return manifests, notes, err
}
