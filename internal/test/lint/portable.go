//go:build ignore

// Portable checks the types of some packages for another system. That finds what a build for this system would find,
// without compiling all dependencies once more.
//
// usage: portable GOOS GOARCH [BUILD FLAG...] PATTERN
package main

import (
	"log"
	"os"

	"golang.org/x/tools/go/packages"
)

func main() {
	system, processor, flags, pattern := os.Args[1], os.Args[2], os.Args[3:len(os.Args)-1], os.Args[len(os.Args)-1]
	loaded, err := packages.Load(&packages.Config{
		Mode:       packages.NeedName | packages.NeedImports | packages.NeedDeps | packages.NeedTypes,
		Env:        append(os.Environ(), "GOOS="+system, "GOARCH="+processor, "CGO_ENABLED=0"),
		BuildFlags: flags,
	}, pattern)
	if err != nil {
		log.Fatal(err)
	}
	if len(loaded) == 0 || packages.PrintErrors(loaded) > 0 {
		log.Fatalf("%s does not compile for %s", pattern, system)
	}
}
