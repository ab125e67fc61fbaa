// Command modules prints the Go modules that some programs contain, as CycloneDX, which scanners for vulnerabilities read. It asks
// the programs themselves, so the list has nothing that only tests or tools use.
package main

import (
	"debug/buildinfo"
	"encoding/json"
	"log"
	"maps"
	"os"
	"slices"
	"strings"
)

type component struct {
	Type    string `json:"type"`
	Name    string `json:"name"`
	Version string `json:"version"`
	URL     string `json:"purl"`
}

func module(kind, path, version string) component {
	return component{kind, path, version, "pkg:golang/" + path + "@" + strings.ReplaceAll(version, "+", "%2B")}
}

func main() {
	var product component
	modules := map[string]component{}
	for _, program := range os.Args[1:] {
		info, err := buildinfo.ReadFile(program)
		if err != nil {
			log.Fatal(err)
		}
		product = module("application", info.Main.Path, info.Main.Version)
		modules["stdlib"] = module("library", "stdlib", strings.TrimPrefix(info.GoVersion, "go"))
		for _, m := range info.Deps {
			modules[m.Path] = module("library", m.Path, m.Version)
		}
	}
	out := json.NewEncoder(os.Stdout)
	out.SetIndent("", "  ")
	err := out.Encode(map[string]any{
		"bomFormat": "CycloneDX", "specVersion": "1.5", "version": 1, "metadata": map[string]any{"component": product},
		"components": slices.SortedFunc(maps.Values(modules), func(a, b component) int { return strings.Compare(a.Name, b.Name) }),
	})
	if err != nil {
		log.Fatal(err)
	}
}
