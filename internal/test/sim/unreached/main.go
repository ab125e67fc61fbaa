// Command unreached lists the branches that a coverage profile has not counted, with the line that leads to each. It leaves out planted
// bugs, and branches that only pass an error on. It runs in the root of the module.
package main

import (
	"fmt"
	"log"
	"os"
	"regexp"
	"strings"

	"golang.org/x/tools/cover"
)

var dull = regexp.MustCompile(`[^!]mutant\.On|err != nil[ {:]*\n\s*return .*err\b`)

func main() {
	log.SetFlags(0)
	if len(os.Args) != 2 {
		log.Fatal("usage: unreached PROFILE")
	}
	profiles, err := cover.ParseProfiles(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	for _, p := range profiles {
		path := strings.TrimPrefix(p.FileName, "github.com/kvasirdb/kvasir/")
		source, err := os.ReadFile(path)
		if err != nil {
			log.Fatal(err)
		}
		lines, reached := strings.Split(string(source), "\n"), true
		for _, b := range p.Blocks {
			first := lines[b.StartLine-1]
			if b.Count == 0 && (reached || strings.HasPrefix(first, "func ")) && !dull.MatchString(first+"\n"+lines[b.StartLine]) {
				fmt.Printf("%s:%d: %s\n", path, b.StartLine, strings.TrimSpace(first))
			}
			reached = b.Count > 0
		}
	}
}
