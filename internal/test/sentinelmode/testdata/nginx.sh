#!/bin/sh
# Uses lua-resty-redis-connector in Sentinel mode: see the type library in libraries_test.go. The library runs only within nginx.
set -e
role=$1
shift
cat >"$TMPDIR/nginx.conf" <<CONF
load_module /usr/lib/nginx/modules/ndk_http_module.so;
load_module /usr/lib/nginx/modules/ngx_http_lua_module.so;
daemon off;
master_process off;
pid nginx.pid;
events {}
http {
	access_log off;
	lua_socket_read_timeout 1s; # the library ignores its own read_timeout
	server {
		listen unix:$TMPDIR/socket;
		location / {
			content_by_lua_block {
				local connector = require("nginx.redis.connector").new({
					connect_timeout = 1000,
					role = "$role" == "master" and "master" or "slave",
					sentinels = {$(printf '{host = "127.0.0.1", port = %s},' "$@")},
				})
				local client, failure = connector:connect()
				local key, reply = ngx.var.uri:sub(2), nil
				if client then
					if "$role" == "master" then reply, failure = client:set(key, 1) else reply, failure = client:get(key) end
					client:set_keepalive()
				end
				ngx.print(reply or failure or "no reply")
			}
		}
	}
}
CONF
nginx -p "$TMPDIR" -c nginx.conf -e stderr &
while read -r key; do
	curl --silent --unix-socket "$TMPDIR/socket" "http://localhost/$key" | tr '\n' ' '
	echo
done
