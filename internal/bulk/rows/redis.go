package rows

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"
)

// redisAnswers reads what redis-cli --csv prints for ECHO, GET and PEXPIRETIME of each key: one answer per line. It
// escapes every byte that is no printable character, so keys and values come as they are.
type redisAnswers struct {
	lines lines
}

// NewRedis returns a reader of the keys of Redis.
func NewRedis(in *bufio.Reader, maxBytes int) Source {
	return &redisAnswers{lines{in: in, max: maxBytes}}
}

// Next implements Source.
func (r *redisAnswers) Next() (Row, error) {
	var answers [3]string
	out := Row{Line: r.lines.line + 1}
	for i := range answers {
		size, err := r.lines.read()
		switch {
		case errors.Is(err, io.EOF) && i > 0:
			return Row{}, fmt.Errorf("the file ends at line %d, within the three answers for a key", r.lines.line)
		case err != nil:
			return Row{}, err
		case size > r.lines.max:
			out.Err = fmt.Errorf("the row has %d bytes: the limit is %d", size, r.lines.max)
		}
		answers[i] = strings.TrimRight(string(r.lines.row), "\r\n")
	}
	if out.Err == nil {
		out.Record, out.Err = redisRecord(answers)
	}
	if out.Err != nil {
		out.Record = Record{}
	}
	return out, nil
}

func redisRecord(answers [3]string) (rec Record, err error) {
	key, err := redisText(answers[0])
	if err != nil {
		return rec, err
	}
	if key == "" {
		return rec, errEmptyKey
	}
	rec.Key = []byte(key)
	if answers[1] == "NULL" { // it has expired since its key was listed
		rec.ExpiresAt = time.Unix(0, 0)
		return rec, nil
	}
	value, err := redisText(answers[1])
	if err != nil {
		return rec, fmt.Errorf("key %q: %w", key, err)
	}
	rec.Value, rec.Plain = []byte(value), true
	millis, err := strconv.ParseInt(answers[2], 10, 64)
	switch {
	case err != nil:
		return rec, fmt.Errorf("want the answer to PEXPIRETIME, which needs Redis 7, and not %.100s", answers[2])
	case millis == -1:
		rec.Never = true
	default: // -2 if the key has expired since GET
		rec.ExpiresAt = time.UnixMilli(max(millis, 0))
	}
	return rec, nil
}

// redisText reads a text as redis-cli writes it, which is also how Go does.
func redisText(answer string) (string, error) {
	if why, failed := strings.CutPrefix(answer, "ERROR,"); failed {
		if strings.Contains(why, "WRONGTYPE") {
			return "", errors.New("the value is a list, a hash or a set, and not a string")
		}
		return "", fmt.Errorf("redis answered %s", why)
	}
	text, err := strconv.Unquote(answer)
	if err != nil || answer[0] != '"' || !utf8.ValidString(answer) {
		return "", fmt.Errorf("want the answer of redis-cli --csv to ECHO, GET or PEXPIRETIME, and not %.100s", answer)
	}
	return text, nil
}
