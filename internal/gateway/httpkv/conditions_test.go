package httpkv_test

import "testing"

func (c *cluster) conditionsOnValues(t *testing.T) {
	c.want(t, 412, "CONDITION_FAILED", "POST /v1/incr/shop/funds?by=-30&if_at_least=30", "")
	c.want(t, 200, `"value":40,`, "POST /v1/incr/shop/funds?by=40&if_at_least=-1&if_at_most=0", "")
	c.want(t, 200, `"value":10,`, "POST /v1/incr/shop/funds?by=-30&if_at_least=+30", "")
	for _, write := range []string{
		"PUT /v1/kv/shop/funds?", "POST /v1/put/shop/funds?", "DELETE /v1/kv/shop/funds?", "POST /v1/delete/shop/funds?",
		"POST /v1/ttl/shop/funds?ttl=1h&", "POST /v1/incr/shop/funds?", "POST /v1/append/shop/funds?",
	} {
		for _, condition := range []string{"if_at_least=11", "if_at_most=9", "if_equals=010", "if_equals="} {
			c.want(t, 412, `"present":{"key":"funds","value":"10"`, write+condition, "")
		}
	}
	c.want(t, 200, "version", "PUT /v1/kv/shop/funds?if_equals=10", "\xff +")
	c.want(t, 409, "NOT_A_NUMBER", "PUT /v1/kv/shop/funds?if_at_least=0", "")
	c.want(t, 200, "version", "PUT /v1/kv/shop/funds?if_equals=%FF+%2B", "")
	c.want(t, 200, "version", "DELETE /v1/kv/shop/funds?if_equals=", "")
	c.want(t, 412, "CONDITION_FAILED", "PUT /v1/kv/shop/funds?if_equals=", "")
	c.want(t, 409, "NOT_CONDITIONAL", "PUT /v1/kv/default/funds?if_at_most=0", "")
	for query, text := range map[string]string{
		"if_at_least=": "whole number", "if_at_most=1.5": "whole number", "if_at_least=9223372036854775808": "64 bits",
		"if_at_least=2&if_at_most=1": "exchange the bounds", "if_equals=1&if_at_most=1": "only one condition", "if-at-least=1": "did you mean if_at_least",
	} {
		c.want(t, 400, text, "PUT /v1/kv/shop/funds?"+query, "")
	}
	c.want(t, 400, "only one condition", "PUT /v1/kv/shop/funds?if_at_most=0", "", "If-None-Match", "*")
	c.want(t, 400, "unknown parameter", "GET /v1/kv/shop/funds?if_equals=1", "")

	const post = "POST /v1/transaction/shop"
	c.want(t, 400, "unknown parameter", post+"?if_at_least=1", `[{"operation":"delete","key":"funds"}]`)
	c.want(t, 200, "", post, `[{"operation":"put","key":"funds","value":"9007199254740993"},{"operation":"put","key":"state","value":"ü"}]`)
	pay := `[{"operation":"check","key":"state","if_equals":"ü"},{"operation":"put","key":"state","value":"ü"},
		{"operation":"incr","key":"funds","by":-1,"if_at_least":9007199254740993,"if_at_most":9223372036854775807}]`
	checkJSON(t, pay, at(described()["POST /v1/transaction/{namespace}"], "requestBody", "content", "application/json", "schema"))
	c.want(t, 200, `"value":9007199254740992}`, post, pay)
	c.want(t, 412, `"present":{"key":"funds","value":"9007199254740992"`, post, pay)
	c.want(t, 412, `"key":"state"`, post, `[{"operation":"check","key":"state","if_equals":"u"},{"operation":"delete","key":"state"}]`)
	c.want(t, 200, "", post, `[{"operation":"delete","key":"state","if_equals_base64":"w7w="}]`)
	for fields, text := range map[string]string{
		`"if_at_least":null`: "whole number", `"if_at_most":"1"`: "whole number", `"if_at_most":1e3`: "whole number",
		`"if_equals":null`: "must be a string", `"if_equals":1`: "must be a string",
		`"if_equals_base64":null`: "in base64", `"if_equals_base64":"!"`: "in base64",
		`"if_equals":"","if_equals_base64":""`: "only one condition", `"if":"present","if_at_least":1`: "only one condition",
		`"if_at_least":2,"if_at_most":1`: "exchange the bounds",
	} {
		c.want(t, 400, text, post, `[{"operation":"delete","key":"funds",`+fields+`}]`)
	}
}
