package kverror

import (
	"go/ast"
	"go/parser"
	"go/token"
	"strconv"
	"strings"
	"testing"
)

// A new reason needs an effect. Without that, no program would dare to send the failed request again.
func TestEveryReasonHasAnEffect(t *testing.T) {
	file, err := parser.ParseFile(token.NewFileSet(), "reasons.go", nil, 0)
	if err != nil {
		t.Fatal(err)
	}
	found := 0
	ast.Inspect(file, func(n ast.Node) bool {
		spec, ok := n.(*ast.ValueSpec)
		if !ok || !strings.HasPrefix(spec.Names[0].Name, "Reason") {
			return true
		}
		found++
		reason, err := strconv.Unquote(spec.Values[0].(*ast.BasicLit).Value)
		if _, known := effects[reason]; !known || err != nil {
			t.Errorf("%s is missing in effects", spec.Names[0].Name)
		}
		return true
	})
	if found != len(effects) {
		t.Errorf("%d reasons, and %d effects", found, len(effects))
	}
}
