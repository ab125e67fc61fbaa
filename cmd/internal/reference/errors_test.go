package reference

import (
	"cmp"
	"fmt"
	"go/ast"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"text/template"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/httpkv"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// indirectCodes has the gRPC codes of errors whose code and reason do not stand side by side in the source.
var indirectCodes = map[string]string{
	kverror.ReasonConditionFailed: "FailedPrecondition", kverror.ReasonNotANumber: "FailedPrecondition", kverror.ReasonNumberOverflow: "FailedPrecondition",
	kverror.ReasonRequestReused: "FailedPrecondition", kverror.ReasonOtherRun: "FailedPrecondition", kverror.ReasonCannotRestart: "FailedPrecondition",
	kverror.ReasonValueTooLong: "FailedPrecondition",
}

// ownStatuses has the HTTP statuses that do not follow from a gRPC code.
var ownStatuses = map[string]int{kverror.ReasonOutcomeUnknown: http.StatusGatewayTimeout, kverror.ReasonWrongPort: http.StatusMisdirectedRequest}

// errorsFunctions has a function for each kind of table. Their arguments are the reason, the word for its retries, its meaning, and the advice.
func errorsFunctions(t *testing.T) template.FuncMap {
	undescribed := reasonsInSource(t)
	t.Cleanup(func() {
		for _, reason := range slices.Sorted(maps.Keys(undescribed)) {
			t.Errorf("the reason %s needs a row in templates/errors.md.tmpl", reason)
		}
	})
	take := func(reason string) []string {
		counts, exists := undescribed[reason]
		if !exists {
			t.Errorf("the reason %s is described twice, or no longer in the source", reason)
		}
		if exists && len(counts) == 0 && reason != kverror.ReasonWrongPort { // that one is sent only over HTTP
			t.Errorf("the code of %s was not found: add it to indirectCodes", reason)
		}
		delete(undescribed, reason)
		return slices.SortedFunc(maps.Keys(counts), func(a, b string) int { return cmp.Or(counts[b]-counts[a], strings.Compare(a, b)) })
	}
	return template.FuncMap{
		"request": func(reason, retry, meaning, advice string) string {
			codes := take(reason)
			return row(code(reason), meaning, retryText(t, reason, retry), strings.Join(codes, ", "), statusText(reason, codes), advice)
		},
		"other": func(reason, retry, meaning, advice string) string {
			return row(code(reason), meaning, retryText(t, reason, retry), strings.Join(take(reason), ", "), advice)
		},
	}
}

// retryText checks the word for the retries of a reason against what the client library knows of it. "read" stands for yes, where
// only reads fail so.
func retryText(t *testing.T, reason, retry string) string {
	e := &kverror.Error{Reason: reason}
	fits := map[string]bool{"yes": e.NothingDone(), "read": !e.Decided(), "later": true, "no": true, "check first": !e.NothingDone() && !e.Decided()}
	if !fits[retry] {
		t.Errorf("%q does not fit the effect of %s in package kverror", retry, reason)
	}
	if retry == "read" {
		return "yes"
	}
	return retry
}

func statusText(reason string, codes []string) string {
	if status, own := ownStatuses[reason]; own {
		return strconv.Itoa(status)
	}
	var statuses []string
	for _, c := range codes {
		if status := fmt.Sprint(httpkv.StatusOf(c, reason)); !slices.Contains(statuses, status) {
			statuses = append(statuses, status)
		}
	}
	return strings.Join(statuses, ", ")
}

var (
	reasonForm   = regexp.MustCompile(`^[A-Z]+(_[A-Z]+)*$`)
	refusalKinds = map[string]topology.RefusalKind{
		"Invalid": topology.Invalid, "NotFound": topology.NotFound, "Exists": topology.Exists, "Precondition": topology.Precondition, "Conflict": topology.Conflict,
	}
)

// reasonsInSource returns all reasons, and how often each stands beside each gRPC code. A reason is a constant whose name begins with
// "reason", or a string in capitals that follows a code.
func reasonsInSource(t *testing.T) map[string]map[string]int {
	files, err := productFiles()
	if err != nil {
		t.Fatal(err)
	}
	found, constants := map[string]map[string]int{}, map[string]string{}
	for _, file := range files {
		for n := range ast.Preorder(file) {
			spec, ok := n.(*ast.ValueSpec)
			if !ok || len(spec.Values) != 1 {
				continue
			}
			name, value := spec.Names[0].Name, literal(spec.Values[0])
			if strings.HasPrefix(strings.ToLower(name), "reason") && reasonForm.MatchString(value) {
				constants[name], found[value] = value, map[string]int{}
			}
		}
	}
	note := func(siblings []ast.Expr) {
		for i := 1; i < len(siblings); i++ {
			c, next := codeOf(valueOf(siblings[i-1])), valueOf(siblings[i])
			reason := cmp.Or(literal(next), constants[nameOf(next)])
			_, isSelector := next.(*ast.SelectorExpr)
			isField := isSelector && nameOf(next) == "Reason" // of another error, and not the constant space.Reason
			if c == "" || isField || !reasonForm.MatchString(reason) {
				continue
			}
			if found[reason] == nil {
				found[reason] = map[string]int{}
			}
			found[reason][c]++
		}
	}
	for _, file := range files {
		for n := range ast.Preorder(file) {
			switch n := n.(type) {
			case *ast.CallExpr:
				note(n.Args)
			case *ast.CompositeLit:
				note(n.Elts)
			}
		}
	}
	for reason, c := range indirectCodes {
		found[reason][c]++
	}
	return found
}

// valueOf returns the value of a field in a composite literal, and any other expression as it is.
func valueOf(e ast.Expr) ast.Expr {
	if field, ok := e.(*ast.KeyValueExpr); ok {
		return field.Value
	}
	return e
}

// codeOf returns the name of the gRPC code that an expression such as codes.Aborted or topology.Invalid stands for, or "".
func codeOf(e ast.Expr) string {
	if selector, ok := e.(*ast.SelectorExpr); ok && nameOf(selector.X) == "codes" {
		return selector.Sel.Name
	}
	if kind, ok := refusalKinds[nameOf(e)]; ok {
		return kverror.AsError(&topology.Refusal{Kind: kind}).Code.String()
	}
	return ""
}
