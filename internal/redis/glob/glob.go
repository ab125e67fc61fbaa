// Package glob matches keys and channels with the patterns of Redis. It knows nothing of paths or of characters beyond bytes.
package glob

// Matches reports whether a key matches a pattern of Redis: * stands for any bytes, ? for one, [a-c] and [^a-c] for one of a
// class, and a backslash makes the next byte an ordinary one.
func Matches(pattern, key []byte) bool {
	// star is the pattern after the last *, and from the part of the key that it was last compared with.
	var star, from []byte
	stars := false
	for {
		switch {
		case len(pattern) > 0 && pattern[0] == '*':
			pattern = pattern[1:]
			stars, star, from = true, pattern, key
			continue
		case len(pattern) == 0 && len(key) == 0:
			return true
		case len(pattern) > 0 && len(key) > 0:
			if ok, rest := one(pattern, key[0]); ok {
				pattern, key = rest, key[1:]
				continue
			}
		}
		if !stars || len(from) == 0 {
			return false
		}
		from = from[1:]
		pattern, key = star, from
	}
}

// one compares a byte with the beginning of a pattern, and returns the rest of that.
func one(pattern []byte, b byte) (ok bool, rest []byte) {
	switch {
	case pattern[0] == '?':
		return true, pattern[1:]
	case pattern[0] == '[':
		return class(pattern[1:], b)
	case pattern[0] == '\\' && len(pattern) > 1:
		pattern = pattern[1:]
	}
	return pattern[0] == b, pattern[1:]
}

// class compares a byte with a class whose [ was read. A class without ] reaches to the end of the pattern.
func class(p []byte, b byte) (ok bool, rest []byte) {
	not := len(p) > 0 && p[0] == '^'
	if not {
		p = p[1:]
	}
	for len(p) > 0 && p[0] != ']' {
		switch {
		case p[0] == '\\' && len(p) > 1:
			ok = ok || p[1] == b
			p = p[2:]
		case len(p) >= 3 && p[1] == '-':
			low, high := min(p[0], p[2]), max(p[0], p[2])
			ok = ok || low <= b && b <= high
			p = p[3:]
		default:
			ok = ok || p[0] == b
			p = p[1:]
		}
	}
	if len(p) > 0 {
		p = p[1:]
	}
	return ok != not, p
}

// Literal returns the bytes with which every key begins that matches a pattern.
func Literal(pattern []byte) (prefix []byte) {
	for i := 0; i < len(pattern); i++ {
		switch pattern[i] {
		case '*', '?', '[':
			return prefix
		case '\\':
			if i+1 < len(pattern) {
				i++
			}
		}
		prefix = append(prefix, pattern[i])
	}
	return prefix
}
