package e2e

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"net"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/harness/await"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/tools/devcluster"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// This file has the clients of TestE2EMemoryFloods. All their requests are within the limits that the documentation states.

const floodedNamespace = "flooded"

// flood is some clients that all repeat the same kind of request. size is in bytes, or in keys for requests with many.
type flood struct {
	kind          string
	clients, size int
}

// floodKind makes a request of a size once for all its clients. The function sends it, and returns "served" or what else became of it.
type floodKind struct {
	mostClients int
	sizes       []int
	prepare     func(size int) func(*floodClient) string
}

var (
	plainSizes = []int{20 << 10, 200 << 10, 1 << 20}
	redisSizes = []int{20 << 10, 200 << 10, 1 << 20, 16 << 20}
	// noise returns bytes that cannot be compressed.
	noise = sync.OnceValue(func() []byte {
		b := make([]byte, 16<<20)
		rand.Read(b)
		return b
	})
)

var floodKinds = map[string]floodKind{
	"set": {5000, redisSizes, func(size int) func(*floodClient) string {
		value := fmt.Appendf(nil, "$%d\r\n%s\r\n", size, noise()[:size])
		return func(c *floodClient) string {
			return c.redis(1, fmt.Appendf(nil, "*3\r\n$3\r\nSET\r\n$3\r\nk%02d\r\n", c.number%20), value)
		}
	}},
	"get": {5000, redisSizes, func(size int) func(*floodClient) string {
		return redisRequest(1, resp.Encode("GET", storedKey(size)))
	}},
	"get-pipeline": {5000, redisSizes[:3], func(size int) func(*floodClient) string {
		return redisRequest(100, bytes.Repeat(resp.Encode("GET", storedKey(size)), 100))
	}},
	"set-pipeline": {5000, []int{100, 10_000}, func(size int) func(*floodClient) string {
		var commands []byte
		for i := range size {
			commands = append(commands, resp.Encode("SET", fmt.Sprint("p", i), "1")...)
		}
		return redisRequest(size, commands)
	}},
	"multi": {5000, []int{100 << 10, 1 << 20, 7 << 20, 30 << 20}, func(size int) func(*floodClient) string {
		const each = 100 << 10
		commands := resp.Encode("MULTI")
		for i := range size / each {
			commands = append(commands, resp.Encode("SET", fmt.Sprint("m", i), string(noise()[:each]))...)
		}
		return func(c *floodClient) string {
			if outcome := c.redis(1+size/each, commands); outcome != "served" {
				return outcome
			}
			sleep(c.ctx, time.Second) // so that all have queued their commands
			return c.redis(1, resp.Encode("EXEC"))
		}
	}},
	"exists": {500, []int{1000, 100_000, 500_000}, func(size int) func(*floodClient) string {
		return redisRequest(1, resp.Encode(numbered(size, "EXISTS")...))
	}},
	"mget": {5000, []int{20}, func(count int) func(*floodClient) string {
		words := []string{"MGET"}
		for i := range count {
			words = append(words, fmt.Sprint("h", i))
		}
		command := resp.Encode(words...)
		return func(c *floodClient) string {
			c.namespace = "default"
			return c.redis(1, command)
		}
	}},
	"keys": {5000, []int{0}, func(int) func(*floodClient) string { return redisRequest(1, resp.Encode("KEYS", "*")) }},
	"sadd": {500, []int{1000, 100_000}, func(size int) func(*floodClient) string {
		return redisRequest(1, resp.Encode(numbered(size, "SADD", "set")...))
	}},
	"smembers": {5000, []int{0}, func(int) func(*floodClient) string { return redisRequest(1, resp.Encode("SMEMBERS", "set")) }},
	"http-put": {2000, plainSizes, func(size int) func(*floodClient) string {
		return func(c *floodClient) string {
			return c.http("PUT", fmt.Sprint("/v1/kv/default/h", c.number%20), noise()[:size])
		}
	}},
	"http-get": {2000, redisSizes, func(size int) func(*floodClient) string {
		return func(c *floodClient) string { return c.http("GET", "/v1/kv/"+floodedNamespace+"/"+storedKey(size), nil) }
	}},
	"http-scan": {2000, []int{0}, func(int) func(*floodClient) string {
		return func(c *floodClient) string { return c.http("GET", "/v1/scan/default", nil) }
	}},
	"grpc-put": {1000, plainSizes, func(size int) func(*floodClient) string {
		return func(c *floodClient) string {
			_, err := c.grpc().Put(c.ctx, &kvv1.PutRequest{Key: fmt.Append(nil, "g", c.number%20), Value: noise()[:size]})
			return outcomeOf(err)
		}
	}},
	"grpc-get": {1000, redisSizes[:3], func(size int) func(*floodClient) string {
		return func(c *floodClient) string {
			_, err := c.grpc().Get(c.ctx, &kvv1.GetRequest{Namespace: floodedNamespace, Key: []byte(storedKey(size))})
			return outcomeOf(err)
		}
	}},
	"go-put": {500, redisSizes, func(size int) func(*floodClient) string {
		return goRequest(func(c *floodClient) error {
			_, err := c.library.Put(c.ctx, fmt.Append(nil, "l", c.number%20), noise()[:size], client.Namespace(floodedNamespace))
			return err
		})
	}},
	"go-batch": {500, []int{100, 1000}, func(size int) func(*floodClient) string {
		operations := make([]client.Operation, size)
		for i := range operations {
			operations[i] = client.Operation{Key: fmt.Append(nil, "b", i), Value: noise()[:200]}
		}
		return goRequest(func(c *floodClient) error {
			_, err := c.library.Batch(c.ctx, operations)
			return err
		})
	}},
}

func storedKey(size int) string { return fmt.Sprint("stored", size) }

// numbered returns some words, and then so many numbers.
func numbered(count int, words ...string) []string {
	for i := range count {
		words = append(words, strconv.Itoa(i))
	}
	return words
}

// storeFloodValues stores what the floods read.
func (r *rig) storeFloodValues(at devcluster.Status) {
	c := &floodClient{ctx: r.t.Context(), target: at}
	defer c.close()
	commands := [][]string{numbered(20_000, "SADD", "set")}
	for _, size := range redisSizes {
		commands = append(commands, []string{"SET", storedKey(size), string(noise()[:size])})
	}
	for _, command := range commands {
		await.Until(r.t, command[1]+" is stored", func() bool {
			c.close()
			return c.redis(1, resp.Encode(command...)) == "served"
		})
	}
}

func redisRequest(replies int, commands []byte) func(*floodClient) string {
	return func(c *floodClient) string { return c.redis(replies, commands) }
}

func goRequest(request func(*floodClient) error) func(*floodClient) string {
	return func(c *floodClient) (outcome string) {
		if c.library == nil {
			library, err := client.New(c.ctx, []string{c.target.ClientAddr})
			if err != nil {
				return outcomeOf(err)
			}
			c.library = library
		}
		return outcomeOf(request(c))
	}
}

func outcomeOf(err error) string {
	switch {
	case err == nil:
		return "served"
	case reason(err) != "":
		return reason(err)
	}
	return status.Code(err).String()
}

// runSmallClient sets and gets one small key, in a namespace of its own.
func runSmallClient(ctx context.Context, target devcluster.Status, outcomes *tally, served *atomic.Int64) {
	c := &floodClient{ctx: ctx, target: target, namespace: "small"}
	defer c.close()
	for ; ; sleep(ctx, 10*time.Millisecond) {
		outcome := c.redis(2, resp.Encode("SET", "k", "v"), resp.Encode("GET", "k"))
		if ctx.Err() != nil {
			return
		}
		outcomes.add(outcome)
		if outcome == "served" {
			served.Add(1)
		} else {
			c.close()
		}
	}
}

// floodClient is one client, with a connection of its own. It connects when it first needs to.
type floodClient struct {
	ctx    context.Context
	target devcluster.Status
	number int
	// namespace is that of its Redis commands. Default: floodedNamespace.
	namespace string
	conn      net.Conn
	in        *bufio.Reader
	channel   *grpc.ClientConn
	library   *client.Client
}

func (c *floodClient) close() {
	if c.conn != nil {
		c.conn.Close()
	}
	if c.channel != nil {
		c.channel.Close()
	}
	if c.library != nil {
		c.library.Close()
	}
	c.conn, c.channel, c.library = nil, nil, nil
}

// send connects if that is needed, and writes some bytes.
func (c *floodClient) send(address string, parts ...[]byte) error {
	if c.conn == nil {
		conn, err := new(net.Dialer).DialContext(c.ctx, "tcp", address)
		if err != nil {
			return err
		}
		context.AfterFunc(c.ctx, func() { conn.Close() })
		_ = conn.(*net.TCPConn).SetWriteBuffer(64 << 10) // thousands of larger ones would exhaust the kernel's memory for TCP
		_ = conn.(*net.TCPConn).SetLinger(0)             // and closed connections its ports
		c.conn, c.in = conn, bufio.NewReader(conn)
	}
	_, err := (*net.Buffers)(&parts).WriteTo(c.conn)
	return err
}

var digits = regexp.MustCompile(`[0-9.]+`)

// redis sends all its commands before it reads their replies, as most libraries do. The outcome is the beginning of the first error.
func (c *floodClient) redis(replies int, commands ...[]byte) (outcome string) {
	if c.conn == nil {
		commands = append([][]byte{resp.Encode("SELECT", cmp.Or(c.namespace, floodedNamespace))}, commands...)
		replies++
	}
	if c.send(c.target.RedisAddr, commands...) != nil {
		return "cut off"
	}
	for ; replies > 0; replies-- {
		line, err := c.in.ReadString('\n')
		if err != nil {
			return "cut off"
		}
		count, _ := strconv.Atoi(strings.TrimSpace(line[1:]))
		switch {
		case line[0] == '-':
			text := digits.ReplaceAllString(strings.TrimSpace(line[1:]), "N")
			return text[:min(len(text), 64)]
		case line[0] == '*':
			replies += max(count, 0)
		case line[0] == '$' && count >= 0:
			if _, err := c.in.Discard(count + 2); err != nil {
				return "cut off"
			}
		}
	}
	return "served"
}

func (c *floodClient) http(method, path string, body []byte) (outcome string) {
	head := fmt.Appendf(nil, "%s %s HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n", method, path, len(body))
	_ = c.send(c.target.HTTPAddr, head, body) // a refusal may come before the whole body is sent
	if c.conn == nil {
		return "cut off"
	}
	response, err := http.ReadResponse(c.in, nil)
	if err == nil {
		_, err = io.Copy(io.Discard, response.Body)
	}
	switch {
	case err != nil:
		return "cut off"
	case response.StatusCode != http.StatusOK:
		return response.Status
	}
	return "served"
}

// grpc returns a client as the generated code of another language has it.
func (c *floodClient) grpc() kvv1.KVServiceClient {
	if c.channel == nil {
		c.channel, _ = grpc.NewClient(c.target.ClientAddr, grpc.WithTransportCredentials(insecure.NewCredentials())) // the options are valid
	}
	return kvv1.NewKVServiceClient(c.channel)
}
