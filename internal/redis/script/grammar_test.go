package script_test

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"strconv"
	"strings"
)

// rules are a grammar of scripts. Alternatives are separated by " | ", and <name> stands for another rule or one of those in
// grammar.terminal. The first alternative of a rule leads to an end soon.
//
// No script depends on an address, changes the settings of cjson itself or takes a random number without a
// seed: Redis would not repeat its own answer then. Powers are exact; like_redis_test.go compares the others.
var rules = map[string]string{
	"small":    `1 | 0 | 2 | 3 | 4 | 5 | 7 | 8 | 9 | 12 | 17`,
	"position": `<small> | <small> | -<small> | -1 | 100 | -100 | '2' | 1.9 | -2.5 | nil | 2^31 | 2^32+2 | 1e30 | 0/0`,
	"literal": `<small> | <decimal> | <decimal> | <double> | 0.1 | 0.5 | 1e15 | 1e14 | 123456789012345678 | 2^53 | 2^63 | 2^31 | 2^32 | 0x<hex> | 010 | 1e308 | 5e-324 | ` +
		`1e-5 | 0.0001 | .5 | 3. | 1E+2 | -0 | math.huge | math.pi | 1700000000123 | <small>^(<small> % 12) | 10^-<small> | 255 | 65536`,
	"number": `<literal> | <literal> | <literal> | (<number> <arithmetic> <number>) | <number> <arithmetic> <number> | - <number> | #(<string>) | ` +
		`math.<rounding>(<number>) | math.<binary>(<number>, <number>) | (<numeral> <arithmetic> <literal>) | (tonumber(<numeral>) or 7) | (<bits>) | ` +
		`(math.modf(<number>)) | (math.frexp(<number>)) | math.ldexp(<number>, <position>) | (<test> and <number> or <number>)`,
	"arithmetic": `+ | - | * | / | %`,
	"rounding":   `floor | ceil | abs | sqrt | deg | rad`,
	"binary":     `max | min | fmod | mod`,
	"numeral":    `'<small>' | '<decimal>' | '<double>' | '<blank><sign><digits><blank>' | '<sign><digits><tail>'`,
	"digits":     `<small> | <decimal> | 0x<hex> | 0X<hex>.<hex> | 0x<hex>p<sign><small> | 010 | .<small> | <small>. | <small>e<sign><small> | inf | Infinity | nan | 1e999 | 0x | . | zz | 777 | 1_0 | 0b1 | 99999999999999999999`,
	"sign":       ` |  | - | +`,
	"blank":      ` |  |   | \t | \n`,
	"tail":       `x | e | e+ | \0 | \0x |  1 | f | .. | L`,
	"bits":       `bit.tobit(<number>) | bit.<bitwise>(<number>, <number>) | bit.<bitwise>(<literal>, <literal>, <numeral>) | bit.bnot(<number>) | bit.bswap(<number>)`,
	"bitwise":    `band | bor | bxor | lshift | rshift | arshift | rol | ror`,

	"string": `<text> | <text> | <word> | <string> .. <string> | (<number>) .. <string> | tostring(<number>) | (<string>):sub(<position>, <position>) | ` +
		`(<string>):upper() | string.lower(<string>) | (<string>):reverse() | (<string>):rep(<small> - 2) | string.char(<small> * 15, 65) | type(<value>) | ` +
		`redis.sha1hex(<scalar>) | bit.tohex(<number>, <small> - 9) | bit.tohex(<number>) | [[a\n]] | [==[]]x]==] | "\65\x\"\a\0011" | ARGV[1] | KEYS[1]`,
	"word":       `'<name>'`,
	"name":       `a | b | c | id | name | key | value | count | ttl | x | y | n | tokens | last_refill | <letters> | <letters>`,
	"test":       `true | false | <number> <comparison> <number> | <string> <comparison> <string> | <value> == <value> | not (<value>) | (<test> or <test>)`,
	"comparison": `< | <= | > | >= | == | ~=`,
	"scalar":     `<small> | <number> | <string> | <word> | true | false | nil | cjson.null`,
	"value":      `<scalar> | <scalar> | <scalar> | <table>`,
	"values":     `<value> | <value>, <values> | <value>, <values>`,
	"table":      `{} | {<fields>} | {<fields>} | {<values>} | {<record>} | {<list>} | {<list>, unpack({<list>})} | {<fields>, (<text>):byte(1, -1)}`,
	"fields":     `<field> | <field>, <fields> | <field>; <field>, <fields>`,
	"field":      `<value> | <value> | nil | <name> = <value> | [<key>] = <value>`,
	"record":     `<name> = <scalar> | <name> = <value>, <record> | <name> = <small>, <name> = <word>, <record>`,
	"key":        `<small> | <small> | <small> | <word> | <word> | <text> | <decimal> | -<small> | <small> * <small> | 1000 | true | false | 2^40 | ARGV[<small>]`,

	"pattern": `'<anchor><items><end>'`,
	"anchor":  ` |  |  | ^`,
	"end":     ` |  |  |  | $`,
	"items":   `<item> | <item> | <item><items> | <item><items>`,
	"item": `<single><repeat> | <single><repeat> | <single><repeat> | <single><repeat> | <single> | (<items>) | (<single><repeat>) | () | %b() | %b"" | %b[] | %f<set> | ` +
		`(<single>)<single>-%1 | <odd>`,
	"odd":     `%1 | %2 | %0 | ( | ) | [ | ] | % | %f | %b | ^ | $ | * | - | \0 | [^ | [a | %fa`,
	"repeat":  `+ | * | - | ? | + | * | `,
	"single":  `. | . | <class> | <class> | <class> | <set> | <set> | a | b | 1 | , | : |   | %. | %- | %( | %% | \195`,
	"class":   `%a | %d | %s | %w | %x | %l | %u | %p | %c | %z | %A | %D | %S | %W | %X | %L | %U | %P | %Z | %w | %a | %y`,
	"set":     `[<members>] | [<members>] | [^<members>] | []<members>] | [^]<members>]`,
	"members": `<member> | <member><members>`,
	"member":  `<class> | a-z | 0-9 | A-F | a | b | , | - | _ | . | %] | %- | ^ | z-a | \128-\255 | +--`,
	"replacement": `'<template>' | '<template><template>' | <small> | {a = 1, b = false, ab = 'X', [1] = 'one', ['1'] = {}} | string.upper | ` +
		`function(...) return show(...) end | function(a, b) return b end`,
	"template": `x |  | %0 | %1 | %2 | %% | <%1> | % | %a`,
	"matching": `string.find(<text>, <pattern>) | (<text>):find(<pattern>, <position>) | (<text>):find(<text>, <position>, true) | (<text>):find(<word>) | ` +
		`string.match(<text>, <pattern>) | (<text>):match(<pattern>, <position>) | string.gsub(<text>, <pattern>, <replacement>) | ` +
		`(<text>):gsub(<pattern>, <replacement>, <position>) | all(string.gmatch(<text>, <pattern>)) | (<text>):gmatch(<pattern>)() | string.match(<literal>, <pattern>)`,

	"formatting": `string.format('%<options><numeric>', <number>) | ('%<options><numeric>/%<options><numeric>%%'):format(<literal>, -<literal>) | ` +
		`string.format('%<options>s.', <string>) | string.format('%q %<options>c', <text>, <small> * 20) | string.format('%<options><numeric>', <numeral>) | ` +
		`string.format('%<flags><flags><width><width><verb>', <scalar>) | string.format(<text>, <scalar>) | string.format('%<options>s', (<text>):rep(<small>))`,
	"options":   `<flags><width><precision>`,
	"flags":     ` |  | <flag> | <flag><flags>`,
	"flag":      `- | + |   | # | 0`,
	"width":     ` |  | <small> | 25`,
	"precision": ` |  | . | .<small> | .<small> | .40`,
	"numeric":   `d | i | u | o | x | X | e | E | f | f | g | g | G`,
	"verb":      `<numeric> | s | q | c | a | F | ld | * | % | `,

	"changes": `<change> | <change> <changes> | <change> <change> <changes>`,
	"change": `t[<key>] = <small> | t[<key>] = nil | t[#t + 1] = <word> | t[#t] = nil | t.<name> = <small> | table.insert(t, <small>) | ` +
		`table.insert(t, <small>, 'i') | log(table.remove(t)) | log(table.remove(t, <small>)) | log(#t) | for i = <small>, <small> * <small> do t[i] = i end | ` +
		`for i = <small> * 3, 1, -<small> - 1 do t[i] = <scalar> end | for i = 1, <small> * 4 do t[<word> .. i] = i end | rawset(t, <key>, <scalar>) | ` +
		`for k, v in pairs(t) do if v == <small> or type(k) == 'string' and #k % 2 == 0 then t[k] = nil end end`,
	"reading": `#t | table.maxn(t), table.getn(t) | unpack(t) | unpack(t, <small> - 3, <small>) | pcall(table.concat, t, ',') | pcall(table.concat, t, 1, <small>, <small>) | ` +
		`all(ipairs(t)) | next(t) | pcall(cjson.encode, t) | table.foreach(t, log) | table.foreachi(t, log) | select(<small> - 4, 1, unpack(t))`,
	"order": `nil | function(a, b) return a > b end | function(a, b) log(a, b) return a % 3 < b % 3 end | function(a, b) return a <= b end | function() return true end`,

	"json":     `<token> | <token> | [<elements>] | [<elements>] | {<pairs>} | {<pairs>} | [] | {} | <blank><json><blank>`,
	"token":    `<small> | <small> | -<decimal> | <double> | "<name>" | "<name><escape>" | "<escape><escape>" | true | false | null | <sign><digits> | NaN`,
	"escape":   `\\n | \\" | \\/ | \\\\ | \\b | \\u00e9 | \\u20AC | \\ud83d\\ude00 | \\u0000 | \195\169 | \255 | \n | \\t | \\ud83d | \\ude00 | \\u12 | \\x`,
	"elements": `<json> | <json>,<elements> | <json>, <elements>`,
	"pairs":    `"<name>":<json> | "<name>": <json>,<pairs> | "<name>":<small>,"<name>":<small>,<pairs>`,
	"setting": `encode_sparse_array(<switch>, <small>, <small>) | encode_max_depth(<small>) | decode_max_depth(<small>) | encode_number_precision(<small>) | ` +
		`encode_invalid_numbers(<switch>) | decode_invalid_numbers(<switch>) | decode_invalid_numbers(false) | encode_keep_buffer(<switch>)`,
	"switch": `true | false | nil | 'on' | 'off' | 'null' | 1`,

	"function": `string.<ofString> | table.<ofTable> | math.<ofMath> | bit.<bitwise> | cjson.decode | cjson.encode | redis.<ofRedis> | <basic> | <basic>`,
	"ofString": `len | byte | char | find | gsub | lower | match | reverse | sub | upper | format`,
	"ofTable":  `concat | getn | insert | maxn | remove | sort | setn | foreach`,
	"ofMath":   `<rounding> | modf | frexp | max | min`,
	"ofRedis":  `error_reply | status_reply | sha1hex`,
	"basic":    `assert | getmetatable | ipairs | next | pairs | rawequal | rawget | select | setmetatable | tonumber | type | unpack | pcall | xpcall`,
	"plain":    `<small> | <small> | <word> | <text> | '<small>' | nil | true | {} | {<list>} | -1 | 1.5`,
	"plains":   `<plain> |  | <plain>, <plain> | <plain>, <plain> | <plain>, <plain>, <plain>`,

	"block": `<statement> | <statement><break><block> | <statement><break><statement><break><block>`,
	"break": `  |   | ; | <newline>`,
	"statement": `log(<term>) | log(<terms>) | local <variable> = <term> | local <variable>, <variable> = <terms> | <target> = <term> | <target>, <target> = <terms> | ` +
		`if <term> then <block> end | if <term> then <block> elseif <term> then <block> else <block> end | do <block> end | ` +
		`for <variable> = <small>, <small>, <step> do <block> end | for i = 1, 3 do u[i] = function() i = i + 1 return i, <variable> end end log(u[1](), u[1](), u[3]()) | ` +
		`for <variable>, <variable> in ipairs({<terms>}) do <block> if <term> then break end end | for a = <term>, 2 do break end | log((pcall(function() for a in <term> do break end end))) | ` +
		`do local n = 0 while n < 2 do n = n + 1 <block> end end | do local n = 0 repeat local m = n n = n + 1 <block> until m > 0 end | ` +
		`log(pcall(function(...) <block> return <terms>, ... end, <terms>)) | log(pcall(function(...) <block> return arg end, <terms>)) | ` +
		`log(xpcall(function() <block> error(<word>, <small> % 3) end, function(e) return {e} end)) | ` +
		`local function g(<variable>, n) if n > 0 then return g(<term>, n - 1) end return <terms> end log(g(<term>, 2)) | ` +
		`local f = function(...) return f(<term>, ...) end | function t:m(<variable>) return self == t, <term> end log(t:m(<terms>)) | ` +
		`local function set() <variable> = <term> return 1 end log(<variable> <operator> set()) | log(pcall(function() <block> end))`,
	"step":     `1 | 2 | -1 | 2.7 | '3'`,
	"variable": `a | b | c`,
	"target":   `<variable> | <variable> | t.x | t[<small>] | t[<variable>] | o.<name> | <variable>.x`,
	"terms":    `<term> | <term>, <terms> | <term>,<newline> f(<terms>) | <term>, (f(<terms>))`,
	"term": `<variable> | <variable> | <variable> | <small> | <small> | <small> | '<small>' | o | p | t.x | <term> <operator> <term> | (<term> <operator> <term>) | ` +
		`f(<term> <logic> <term> <logic> <term>) | f(<term> <logic><newline> <term>) | (<variable> <logic> <small>) | <unary> <term> | f(<terms>) | o(<term>) | o.<name> | select('#', <terms>) | <rare>`,
	"rare":     `nil | true | false | <word> | {<terms>} | t.x.y | <variable>.x<newline> | <variable>() | t:none() | nosuch | <variable>:len() | t[1][2] | f{<terms>} | f'x'`,
	"operator": `+ | - | * | / | % | .. | .. | == | ~= | < | <= | > | >=`,
	"logic":    `and | or`,
	"unary":    `- | - | not | not | #`,

	"reply": `<scalar> | <scalar> | {<replies>} | {<replies>} | {double = <number>} | {map = {<record>}} | {map = <table>} | {set = <table>} | {ok = <string>} | {err = <string>} | ` +
		`{big_number = <numeral>} | {verbatim_string = {format = <word>, string = <scalar>}} | redis.error_reply(<string>) | redis.status_reply(<string>) | <table> | ` +
		`{<special> = <value>, <special> = <value>, 1} | type`,
	"replies": `<reply> | <reply>, <replies>`,
	"special": `ok | err | double | map | set | big_number | verbatim_string`,
}

// prelude shows values in full: numbers with all digits, and tables with their length, in the order of pairs.
const prelude = `local depth = 0
local function show(...)
  local out = {}
  for i = 1, select('#', ...) do
    local v = select(i, ...)
    if type(v) == 'table' then
      local parts, byAddress = {#v}, false
      depth = depth + 1
      for key, value in pairs(depth < 6 and v or {}) do
        parts[#parts + 1], byAddress = show(key, value), byAddress or type(key) == 'table' or type(key) == 'function'
      end
      depth = depth - 1
      if byAddress then table.sort(parts, function(a, b) return tostring(a) < tostring(b) end) end
      out[i] = '{' .. table.concat(parts, ';') .. '}'
    else
      out[i] = type(v) == 'number' and string.format('%.17g', v) or type(v) == 'string' and '"' .. v .. '"' or type(v) == 'function' and 'f' or tostring(v)
    end
  end
  return table.concat(out, ' ')
end
local logged = {}
local function log(...) logged[#logged + 1] = show(...) end
local function all(f, state, key) for a, b, c in f, state, key do log(a, b, c) end end
`

// actors are the variables of generated programs. o and p have all metamethods.
const actors = `local a, b, c, t, u, meta = 1, 2, '3', {x = 4}, {}, {}
local function f(...) return ... end
for i, event in ipairs{'add', 'sub', 'mul', 'div', 'mod', 'unm', 'concat', 'eq', 'lt', 'call', 'index', 'newindex'} do
  meta['__' .. event] = function(x, y) log(event, type(x), type(y)) return i end
end
local o, p = setmetatable({}, meta), setmetatable({}, meta)
`

// kinds are what scripts are about.
var kinds = []struct{ name, body string }{
	{"numbers", `log(<number>) log(tostring(<number>), (<number>) .. '')`},
	{"conversions", `log(tonumber(<numeral>), tonumber(<numeral>, 16), tonumber(<numeral>, <small> * 2 + 2), <test>)`},
	{"strings", `log(<string>, (<string>):byte(<position>, <position>))`},
	{"patterns", `local s = <text> .. <text> .. <text> log(s:gsub(<pattern>, <replacement>)) all(s:gmatch(<pattern>))`},
	{"patterns", `log(<matching>) log(<matching>) log(<matching>)`},
	{"formats", `log(<formatting>)`},
	{"tables", `local t = <table> <changes> log(t) log(<reading>)`},
	{"sorting", `local t = {<list>} log(pcall(table.sort, t, <order>)) log(t)`},
	{"bit", `log(<bits>, bit.tohex(<bits>))`},
	{"cjson", `log(cjson.encode(<value>))`},
	{"cjson", `local v = cjson.decode('<json>') log(v) log(cjson.encode(v))`},
	{"cjson", `local j = cjson.new() log(j.<setting>) log(pcall(j.decode, '<broken json>')) log(j.encode(<value>))`},
	{"random", `math.randomseed(<number>) log(math.random(), math.random(<small>), math.random(-<small>, <literal>))`},
	{"arguments", `log(<function>(<plains>))`},
	{"programs", actors + `<block> log(a, b, c, t)`},
	{"replies", `redis.setresp(2 + <small> % 2) return <reply>`},
	{"syntax", `do return 1 end <broken block>`},
}

type grammar struct{ *rand.Rand }

// script returns a script of a kind. It answers with what it has logged and with its error, unless it is about replies or syntax.
func (g grammar) script(kind int) string {
	body := g.expand(kinds[kind].body, 0)
	if name := kinds[kind].name; name == "replies" || name == "syntax" {
		return body
	}
	return prelude + "log(pcall(function() " + body + " end)) return logged"
}

var nonterminal = regexp.MustCompile(`<[a-z][a-zA-Z ]*>`)

func (g grammar) expand(text string, depth int) string {
	return nonterminal.ReplaceAllStringFunc(text, func(name string) string {
		name = name[1 : len(name)-1]
		if rule, ok := strings.CutPrefix(name, "broken "); ok {
			return g.damage(g.expand("<"+rule+">", depth), rule)
		}
		if rules[name] == "" {
			return g.terminal(name)
		}
		alternatives := strings.Split(rules[name], " | ")
		if depth > 4+g.IntN(8) {
			alternatives = alternatives[:1]
		}
		return g.expand(alternatives[g.IntN(len(alternatives))], depth+1)
	})
}

// damage replaces a few bytes.
func (g grammar) damage(text, rule string) string {
	insert := []string{"", ",", ":", "]", "}", `"`, "x", " "}
	if rule == "block" {
		insert = append(insert, "'", "[[", "[=", "--[[", "--", "\n", "\r\n", "(", ")", " end ", "=", "...", "1e", ".", " break ", " return ", `"\400"`, "\x01", "~", "@")
	}
	at := g.IntN(len(text) + 1)
	return text[:at] + insert[g.IntN(len(insert))] + text[min(at+g.IntN(3), len(text)):]
}

// fragments are what the subjects of patterns consist of.
var fragments = []string{
	"a", "b", "ab", "aaa", "Hello", "x_y", " ", "  ", ",", ":", "-", ".", "1", "42", "3.14", "ff0A", "(", ")", "(a(b))", "[1]", `"q"`, "%", "^", "$", "=", "/",
	`\n`, `\t`, `\r`, `\0`, `\\`, `\195\169`, `\255`, `\127`,
}

func (g grammar) terminal(name string) string {
	some := func(most int, between string, one func() string) string {
		parts := make([]string, 1+g.IntN(most))
		for i := range parts {
			parts[i] = one()
		}
		return strings.Join(parts, between)
	}
	switch name {
	case "decimal":
		return strconv.FormatFloat(float64(g.IntN(1e6))/1000, 'f', g.IntN(4), 64)
	case "double":
		return fmt.Sprintf("%.*fe%d", g.IntN(18), g.Float64()*10, g.IntN(44)-22)
	case "hex":
		return fmt.Sprintf("%x", g.Uint64()>>g.IntN(64))
	case "letters":
		return "k" + some(40, "", func() string { return string(rune('a' + g.IntN(26))) })
	case "text":
		return "'" + some(10, "", func() string { return fragments[g.IntN(len(fragments))] }) + "'"
	case "list":
		return some(1+g.IntN(70), ", ", func() string { return strconv.Itoa(g.IntN(30)) })
	case "newline":
		return "\n"
	}
	panic("there is no rule " + name)
}
