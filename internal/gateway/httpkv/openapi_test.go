package httpkv_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"
	"go.yaml.in/yaml/v3"

	"github.com/kvasirdb/kvasir/internal/gateway/httpkv"
)

// object is a part of docs/reference/openapi.yaml.
type object = map[string]any

var description = sync.OnceValue(func() (all object) {
	text, err := os.ReadFile("../../../docs/reference/openapi.yaml")
	if err == nil {
		err = yaml.Unmarshal(text, &all)
	}
	if err != nil {
		panic(err)
	}
	return all
})

// at returns what stands under some names, or nil. It follows references.
func at(node any, names ...string) object {
	o, _ := node.(object)
	if ref, ok := o["$ref"].(string); ok {
		if o = at(description(), strings.Split(ref, "/")[1:]...); o == nil {
			panic("no such reference: " + ref)
		}
	}
	if len(names) == 0 {
		return o
	}
	return at(o[names[0]], names[1:]...)
}

func list(node any) []any {
	l, _ := node.([]any)
	return l
}

// described returns the operations of the file by their method and path.
func described() map[string]object {
	all := map[string]object{}
	for path, methods := range at(description(), "paths") {
		for method, op := range at(methods) {
			all[strings.ToUpper(method)+" "+path] = at(op)
		}
	}
	return all
}

func TestOpenAPIHasThePathsAndParameters(t *testing.T) {
	got := map[string][]string{}
	for name, op := range described() {
		var query []string
		for _, p := range list(op["parameters"]) {
			if at(p)["in"] == "query" {
				query = append(query, at(p)["name"].(string))
			}
		}
		id, _, _ := strings.Cut(op["operationId"].(string), "By") // as in putByPost
		got[name] = append([]string{id}, slices.Sorted(slices.Values(query))...)
	}
	if diff := cmp.Diff(httpkv.Described(), got); diff != "" {
		t.Errorf("the handler (-) and docs/reference/openapi.yaml (+) differ:\n%s", diff)
	}
}

// statusesSeen are those that checkReply has seen.
var statusesSeen sync.Map

// checkReply fails unless the file describes a reply: its status, its type, and each field of its JSON. It also has to describe the
// headers of the request.
func checkReply(t *testing.T, r reply) {
	t.Helper()
	for name, op := range described() {
		begin, _, _ := strings.Cut(name, "{")
		if !strings.HasPrefix(r.Request.Method+" "+r.Request.URL.Path, begin) {
			continue
		}
		for header := range r.Request.Header {
			known := slices.ContainsFunc(list(op["parameters"]), func(p any) bool { return strings.EqualFold(at(p)["name"].(string), header) })
			if !known && r.StatusCode < 400 && !slices.Contains([]string{"Authorization", "Content-Type", "Host"}, header) {
				t.Errorf("%s: the header %s is not described", name, header)
			}
		}
		status, contentType := strconv.Itoa(r.StatusCode), r.Header.Get("Content-Type")
		statusesSeen.Store(status, true)
		response := at(op, "responses", status)
		if response == nil && op["operationId"] == "connect" {
			response = at(op, "responses", "default")
		}
		if response == nil || r.body != "" && at(response, "content", contentType) == nil {
			t.Errorf("%s: status %s with %s is not described", name, status, contentType)
		} else if strings.HasSuffix(contentType, "json") {
			for line := range strings.Lines(r.body) {
				checkJSON(t, line, at(response, "content", contentType, "schema"))
			}
		}
	}
}

func checkJSON(t *testing.T, text string, schema object) {
	t.Helper()
	var doc any
	must(t, json.Unmarshal([]byte(text), &doc))
	if err := conforms(doc, schema); err != nil {
		t.Errorf("%.300s is not as docs/reference/openapi.yaml describes it: %v", text, err)
	}
}

// conforms knows as much of JSON Schema as the file uses. Unlike that, it refuses fields that are not described.
func conforms(doc any, schema object) error {
	if doc == nil && schema["nullable"] == true {
		return nil
	}
	if all := list(schema["allOf"]); len(all) == 1 {
		return conforms(doc, at(all[0]))
	}
	if either := list(schema["oneOf"]); len(either) == 2 {
		if conforms(doc, at(either[0])) == nil {
			return nil
		}
		return conforms(doc, at(either[1]))
	}
	for _, name := range list(schema["required"]) {
		if o, _ := doc.(object); o[name.(string)] == nil {
			return fmt.Errorf("%s is missing", name)
		}
	}
	if allowed := list(schema["enum"]); allowed != nil && !slices.Contains(allowed, doc) {
		return fmt.Errorf("%v is none of %v", doc, allowed)
	}
	kind := map[string]string{"string": "string", "float64": "integer", "bool": "boolean", "[]interface {}": "array", "map[string]interface {}": "object"}
	if got := kind[fmt.Sprintf("%T", doc)]; got != schema["type"] {
		return fmt.Errorf("%v is %s, not %v", doc, got, schema["type"])
	}
	for _, item := range list(doc) {
		if err := conforms(item, at(schema, "items")); err != nil {
			return err
		}
	}
	fields, _ := doc.(object)
	for _, name := range slices.Sorted(maps.Keys(fields)) {
		if schema["additionalProperties"] == nil {
			if err := conforms(fields[name], at(schema, "properties", name)); err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
		}
	}
	return nil
}
