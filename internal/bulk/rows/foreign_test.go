package rows_test

import (
	"bufio"
	"fmt"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/kvasirdb/kvasir/internal/bulk/rows"
)

// foreign reads a file as an import does. Expiries are written behind the value.
func foreign(t *testing.T, in string, f rows.ForeignFields) (origin string, out []string, notes []string) {
	t.Helper()
	f.Now = func() time.Time { return time.Unix(2_000_000_000, 0) }
	head := bufio.NewReaderSize(iotest.OneByteReader(strings.NewReader(in)), 1<<20)
	o, err := rows.OriginOf(head, f.Fields)
	if err != nil {
		t.Fatal(err)
	}
	if o == rows.Unknown {
		return "", nil, nil
	}
	s := rows.NewForeign(head, o, f, 1<<20)
	all, err := all(s)
	for i := range all {
		switch r := &all[i]; {
		case r.Never:
			r.Value = append(r.Value, " never"...)
		case !r.ExpiresAt.IsZero():
			r.Value = fmt.Appendf(r.Value, " until %d", r.ExpiresAt.Unix())
		}
	}
	if out = text(all); err != nil {
		out = append(out, "!"+err.Error())
	}
	return string(o), out, append(s.Omissions(), s.Notes()...)
}

// What another database exports is stored value by value as it was there.
func TestForeign(t *testing.T) {
	key := func(k string) rows.ForeignFields { return rows.ForeignFields{Fields: rows.Fields{Key: k}} }
	const etcd = `{"header":{"cluster_id":14841639068965178418,"member_id":1,"revision":5,"raft_term":2},"kvs":[` +
		`{"key":"YQ==","create_revision":2,"mod_revision":2,"version":1,"value":"/wA="},{"key":"Yg==","create_revision":3,"mod_revision":3,"version":1},` +
		`{"key":"Yw==","create_revision":4,"mod_revision":4,"version":1,"value":"dg==","lease":7587862094717370135}],"count":3}` + "\n"
	for name, c := range map[string]struct {
		in     string
		fields rows.ForeignFields
		origin string
		want   []string
		note   string
	}{
		"dynamodb, every type": {
			`{"Count":1,"Items":[{"id":{"S":"a/é\n"},"big":{"N":"12345678901234567890123456789012345678"},"small":{"N":"-1.5E-130"},"no":{"NULL":true},"yes":{"BOOL":false},` +
				`"bytes":{"B":"/wA="},"m":{"M":{"S":{"S":"x"},"in":{"M":{}},"l":{"L":[{"N":"1"},{"L":[]},{"NULL":true}]}}},"ss":{"SS":["\u00e9","<b>"]},"ns":{"NS":["9007199254740993","2"]},"bs":{"BS":["AA=="]}}],"ScannedCount":1}`,
			key("id"), "DynamoDB", []string{`1 a/é` + "\n" + `={"id":"a/é\n","big":12345678901234567890123456789012345678,"small":-1.5E-130,"no":null,"yes":false,"bytes":"/wA=",` +
				`"m":{"S":"x","in":{},"l":[1,[],null]},"ss":["é","<b>"],"ns":[9007199254740993,2],"bs":["AA=="]}`}, "",
		},
		"dynamodb, keys of two parts": {
			"{\n \"Items\": [\n  {\"p\": {\"S\": \"u\"}, \"s\": {\"N\": \"9007199254740993\"}},\n  {\"p\": {\"B\": \"/w==\"}, \"s\": {\"N\": \"2\"}}\n ]\n}\n", rows.ForeignFields{Fields: rows.Fields{Key: "p,s", Value: "p"}}, "DynamoDB",
			[]string{"3 u/9007199254740993=u", "4 \xff/2=\xff"}, "with 10 before 9",
		},
		"dynamodb, from S3": {
			`{"Item":{"id":{"S":"a"},"ttl":{"N":"2000000060"}}}` + "\n" + `{"Item":{"id":{"S":"b"}}}` + "\n" + `{"Item":{"id":{"S":"c"},"ttl":{"N":"0"}}}` + "\n" + `{"Item":{"id":{"M":{}}}}` + "\n" + `{"Item":{"id":{"N":"1x"}}}`,
			rows.ForeignFields{Fields: rows.Fields{Key: "id", Value: "id"}, Expires: "ttl"}, "DynamoDB",
			[]string{"1 a=a until 2000000060", "2 b=b never", "3 c=c never", `4 !attribute "id" is not a string`, `5 !"1x" is not a number`}, "",
		},
		"dynamodb, pages":      {`{"Items":[{"id":{"S":"a"}}],"NextToken":"x"}{"Items":[{"id":{"S":"b"}}]}`, key("id"), "DynamoDB", []string{`1 a={"id":"a"}`, `1 b={"id":"b"}`}, ""},
		"dynamodb, a part":     {`{"Items":[],"LastEvaluatedKey":{"id":{"S":"a"}}}`, key("id"), "DynamoDB", nil, "there are further records"},
		"dynamodb, no key":     {`{"Items":[{"id":{"S":"a"},"n":{"N":"1"}}]}`, key(""), "DynamoDB", []string{"!the items of DynamoDB do not say which attribute is the key: name it with --key-field"}, ""},
		"dynamodb, cut off":    {`{"Items":[{"id":{"S":"a"}},`, key("id"), "DynamoDB", []string{`1 a={"id":"a"}`, "!malformed JSON at line 1"}, ""},
		"a path in a document": {`{"Item":{"id":{"S":"a"}}}`, key("Item.id.S"), "", nil, ""},
		"other items":          {`{"Items":[{"id":"a"}]}`, key("id"), "", nil, ""},
		"other objects":        {`{"key":"a","value":"1"}`, key(""), "", nil, ""},
		"an object of nothing": {`{}`, key(""), "", nil, ""},

		"etcd, an unknown lease": {etcd, key(""), "etcd", []string{"1 a=\xff\x00", "1 b=", `!key "c" has a lease`}, ""},
		"etcd":                   {etcd, rows.ForeignFields{LeaseTTL: time.Minute}, "etcd", []string{"1 a=\xff\x00", "1 b=", "1 c=v until 2000000060"}, ""},
		"etcd, kept":             {etcd, rows.ForeignFields{LeaseTTL: -1}, "etcd", []string{"1 a=\xff\x00", "1 b=", "1 c=v never"}, ""},
		"etcd, keys only":        {strings.Split(etcd, `,"value"`)[0] + `}],"more":true,"count":9}`, key(""), "etcd", []string{"1 a="}, "there are further records"},
		"etcd, nothing":          {`{"header":{"cluster_id":1,"revision":5}}`, key(""), "etcd", nil, ""},

		"consul": {
			"[\n\t{\n\t\t\"key\": \"a/\",\n\t\t\"flags\": 0,\n\t\t\"value\": \"\"\n\t},\n\t{\n\t\t\"key\": \"a/é\",\n\t\t\"flags\": 42,\n\t\t\"value\": \"/wA=\",\n\t\t\"namespace\": \"default\"\n\t},\n{\"key\":\"c\",\"flags\":0,\"value\":\"?\"}]\n",
			key(""), "Consul", []string{"2 a/=", "7 a/é=\xff\x00", "13 !the value is not in base64"}, "the flags of Consul are not stored: 1 of the keys",
		},
		"an array of records": {`[{"key":"a","value":"1"}]`, key(""), "", nil, ""},
	} {
		origin, got, notes := foreign(t, c.in, c.fields)
		for i, w := range c.want {
			if strings.HasPrefix(w, "!") && i < len(got) && strings.HasPrefix(got[i], w) {
				got[i] = w
			}
		}
		if origin != c.origin || !match(got, c.want) {
			t.Errorf("%s is read as %s of %q, want %s of %q", name, got, origin, c.want, c.origin)
		}
		if all := strings.Join(notes, "\n"); !strings.Contains(all, c.note) || c.note == "" && all != "" {
			t.Errorf("%s: notes %q, want %q", name, all, c.note)
		}
	}
}

// redis-cli --csv escapes what is no printable character.
func TestRedis(t *testing.T) {
	in := `"k 1\"x"` + "\n" + `"a\x01\x1f\"b\\\n\t\a\b\x7f\xff\xc3\xa9, \r"` + "\n-1\n" +
		"\"soon\"\n\"\"\n4000000000123\n\"gone\"\nNULL\n-2\n\"list\"\nERROR,\"WRONGTYPE Operation against a key\"\n-1\n\"old\"\n\"v\"\nERROR,\"ERR unknown command\"\n\"left\"\n\"v\"\n"
	got, err := all(rows.NewRedis(bufio.NewReader(strings.NewReader(in)), 1<<20))
	want := []string{"1 k 1\"x=a\x01\x1f\"b\\\n\t\a\b\x7f\xffé, \r", "4 soon=", "7 gone=", "10 !the value is a list, a hash or a set", "13 !which needs Redis 7"}
	if !match(text(got), want) || err == nil || !strings.Contains(err.Error(), "the file ends at line 17") {
		t.Fatalf("%q, %v", text(got), err)
	}
	if !got[0].Never || got[1].ExpiresAt.UnixMilli() != 4000000000123 || got[2].ExpiresAt.IsZero() {
		t.Errorf("expiries of %+v", got)
	}
}
