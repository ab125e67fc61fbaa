package httpkv

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"

	"github.com/kvasirdb/kvasir/client"
)

// Conditions on values are parameters, and not headers like the other conditions. A node of an older release refuses an unknown parameter,
// but it would ignore an unknown header, and write without the condition.
const (
	ifEquals  = "if_equals"
	ifAtLeast = "if_at_least"
	ifAtMost  = "if_at_most"
)

// ofWrite returns the parameters of a write of one key: its own, and those that all such writes have.
func ofWrite(own ...string) []string { return append(own, "timeout", ifEquals, ifAtLeast, ifAtMost) }

var errTwoConditions = errors.New("a write can have only one condition, except for if_at_least with if_at_most: leave one of them out")

// valueCondition has the texts of a condition on the value. Those that are not given are nil.
type valueCondition struct{ equals, atLeast, atMost *string }

// option returns the one condition of a write, or nil. other is its condition on the version, or nil.
func (c valueCondition) option(other client.CallOption) (client.CallOption, error) {
	isBounded := c.atLeast != nil || c.atMost != nil
	switch {
	case c.equals == nil && !isBounded:
		return other, nil
	case other != nil, c.equals != nil && isBounded:
		return nil, errTwoConditions
	case c.equals != nil:
		return client.IfEquals([]byte(*c.equals)), nil
	}
	least, err := parseBound(ifAtLeast, c.atLeast, math.MinInt64)
	if err != nil {
		return nil, err
	}
	most, err := parseBound(ifAtMost, c.atMost, math.MaxInt64)
	if err != nil {
		return nil, err
	}
	return client.IfBetween(least, most), nil
}

func parseBound(name string, text *string, otherwise int64) (int64, error) {
	if text == nil {
		return otherwise, nil
	}
	n, err := strconv.ParseInt(strings.TrimSpace(*text), 10, 64) // a + in a query is a space
	if err != nil {
		return 0, fmt.Errorf("%s %.32q: want a whole number of at most 64 bits", name, *text)
	}
	return n, nil
}

// readCondition returns nil if there is none. A condition that Kvasir cannot evaluate is refused: ignored, it would let the write
// replace what it protects.
func (x *exchange) readCondition() (client.CallOption, error) {
	inHeader, err := x.readConditionHeader()
	if err != nil {
		return nil, err
	}
	given := func(name string) *string {
		if !x.query.Has(name) {
			return nil
		}
		return new(x.query.Get(name))
	}
	when, err := valueCondition{given(ifEquals), given(ifAtLeast), given(ifAtMost)}.option(inHeader)
	if err != nil {
		return nil, badRequest("condition", "%v", err)
	}
	return when, nil
}

// readConditionHeader returns nil if there is none.
func (x *exchange) readConditionHeader() (client.CallOption, error) {
	match, noneMatch := x.r.Header.Values("If-Match"), x.r.Header.Values("If-None-Match")
	switch {
	case len(match)+len(noneMatch) > 1 || x.r.Header.Values("If-Unmodified-Since") != nil:
		return nil, badRequest("condition", "a write can have one condition: If-Match with one version or *, or If-None-Match: *")
	case len(noneMatch) == 1 && noneMatch[0] == "*":
		return client.IfAbsent(), nil
	case len(noneMatch) == 1:
		return nil, badRequest("condition", "If-None-Match of a write must be *, which means that the key has no value")
	case len(match) == 0:
		return nil, nil
	case match[0] == "*":
		return client.IfPresent(), nil
	}
	return ifVersion(versionOfTag(match[0]))
}

// versionOfTag returns the text of an entity tag. Proxies that compress make tags weak, and the version is the same.
func versionOfTag(tag string) string { return strings.Trim(strings.TrimPrefix(tag, "W/"), `"`) }

func ifVersion(text string) (client.CallOption, error) {
	v, err := client.ParseVersion(text[:min(len(text), 128)])
	if err != nil {
		return nil, badRequest("condition", "%v", err)
	}
	return client.IfVersion(v), nil
}

// conditionFields are the condition of an operation of a transaction. They stay as they came: null comes from a version, a value or a
// number that a program lacks, and must not mean that there is no condition.
type conditionFields struct {
	If             json.RawMessage `json:"if"`
	IfEquals       json.RawMessage `json:"if_equals"`
	IfEqualsBase64 json.RawMessage `json:"if_equals_base64"`
	IfAtLeast      json.RawMessage `json:"if_at_least"`
	IfAtMost       json.RawMessage `json:"if_at_most"`
}

// condition returns nil if there is none.
func (f conditionFields) condition() (when client.CallOption, err error) {
	if f.If != nil {
		if when, err = parseIf(f.If); err != nil {
			return nil, err
		}
	}
	var c valueCondition
	if c.equals, err = f.equals(); err != nil {
		return nil, err
	}
	if f.IfAtLeast != nil {
		c.atLeast = new(string(f.IfAtLeast))
	}
	if f.IfAtMost != nil {
		c.atMost = new(string(f.IfAtMost))
	}
	return c.option(when)
}

// equals returns the value that the key must have, or nil.
func (f conditionFields) equals() (text *string, _ error) {
	switch {
	case f.IfEquals != nil && f.IfEqualsBase64 != nil:
		return nil, errTwoConditions
	case f.IfEquals != nil:
		if json.Unmarshal(f.IfEquals, &text) != nil || text == nil {
			return nil, errors.New("if_equals must be a string")
		}
	case f.IfEqualsBase64 != nil:
		errNoBase64 := errors.New("if_equals_base64 must be a string in base64")
		if json.Unmarshal(f.IfEqualsBase64, &text) != nil || text == nil {
			return nil, errNoBase64
		}
		value, err := base64.StdEncoding.DecodeString(*text)
		if err != nil {
			return nil, errNoBase64
		}
		text = new(string(value))
	}
	return text, nil
}

func parseIf(raw json.RawMessage) (client.CallOption, error) {
	var text string
	_ = json.Unmarshal(raw, &text) // what is no string stays empty, and is refused
	switch text {
	case "absent":
		return client.IfAbsent(), nil
	case "present":
		return client.IfPresent(), nil
	}
	if when, err := ifVersion(text); err == nil {
		return when, nil
	}
	return nil, errors.New(`if must be "absent", "present" or a version`)
}
