import static java.nio.charset.StandardCharsets.*;

import java.io.*;
import java.net.*;
import java.net.http.*;
import java.time.*;
import java.util.*;
import java.util.concurrent.*;
import java.util.function.Predicate;
import java.util.stream.Collectors;
import javax.net.ssl.*;

/**
 * A client of Kvasir in one file, over its HTTP port. It needs Java 17 and nothing else: add your package line. Threads can share
 * a client. Each call tries the endpoints in turn until the timeout has passed. Endpoints with https:// use TLS.
 */
public final class Kvasir {
    public record Stored(byte[] key, byte[] value, String version, Instant expiresAt) { public String text() { return new String(value, UTF_8); } }
    public record Receipt(String version, long acknowledged, long needed) {}
    /** The kind is put or del, with a record; watermark, with a token to continue from; or listing or listed. */
    public record Change(String kind, Stored record, String token) {}
    /** An option of a call, or of an operation of a transaction. */
    public record Option(String name, String value) {}
    /** The kind is put, delete, incr, append or check. Only put and append have a value. */
    public record Operation(String kind, byte[] key, byte[] value, Option... options) {}

    public static final Option ABSENT = ifVersion("absent"), PRESENT = ifVersion("present"), FOR_EVER = new Option("ttl", "never");
    public static Option ifVersion(String version) { return new Option("if", Objects.requireNonNull(version)); }
    public static Option ttl(Duration ttl) { return new Option("ttl", ttl.toMillis() + "ms"); }
    public static Option by(long number) { return new Option("by", Long.toString(number)); }
    /** A quorum is a count, a share such as "40%", "one", "quorum" or "all". */
    public static Option w(String quorum) { return new Option("w", quorum); }
    public static Option r(String quorum) { return new Option("r", quorum); }
    public static byte[] utf8(String text) { return text.getBytes(UTF_8); }

    /** The reason is for programs, such as CONDITION_FAILED. A write had no effect unless it is OUTCOME_UNKNOWN. */
    public static final class Failure extends RuntimeException {
        private static final long serialVersionUID = 1;
        public final String reason;
        public final int status; // 0 if a request may have arrived, and got no reply
        public final transient Stored present;
        public final transient Map<?, ?> details;

        private Failure(Map<?, ?> doc, int status) {
            super(doc.get("reason") + ": " + doc.get("message"));
            this.reason = (String) doc.get("reason");
            this.status = status;
            this.present = doc.get("present") instanceof Map<?, ?> p ? stored(p) : null;
            this.details = doc.get("details") instanceof Map<?, ?> d ? d : Map.of();
        }

        private Failure(String reason, Object message, int status) { this(Map.of("reason", reason, "message", message), status); }
        private boolean is(Integer... statuses) { return List.of(statuses).contains(status); }
        private boolean mayPass() { return is(0, 429, 502, 503, 504); }
    }

    /** A lock ends after its time to live unless it is renewed. Then renew and close fail with CONDITION_FAILED. */
    public record Lock(Kvasir client, byte[] key, Duration ttl, String version) implements AutoCloseable {
        /** Returns a number that is greater than that of every earlier holder. */
        public long token() { return Long.parseLong(version.split("[.@]")[0]) << 16 | Long.parseLong(version.split("[.@]")[1]); }
        public void renew() { client.setTtl(key, Kvasir.ttl(ttl), ifVersion(version)); }
        @Override public void close() { client.delete(key, ifVersion(version)); }
    }

    private static final int CLOCK_MARGIN = 500, PAGE = 100; // the margin: how far the clocks of three nodes may be apart
    private record Clock(long cluster, long heard) {}
    private final List<String> endpoints;
    private final String namespace, token;
    private final Duration timeout;
    private final HttpClient http;
    private volatile int current;
    private volatile Clock clock;

    public Kvasir(List<String> endpoints, String namespace) { this(endpoints, namespace, Duration.ofSeconds(10), null, null); }
    /** The token and tls may be null. */
    public Kvasir(List<String> endpoints, String namespace, Duration timeout, String token, SSLContext tls) {
        this.endpoints = endpoints.stream().map(e -> e.contains("://") ? e : (tls == null ? "http://" : "https://") + e).toList();
        if (endpoints.isEmpty() || (token != null || tls != null) && !this.endpoints.stream().allMatch(e -> e.startsWith("https:")))
            throw new IllegalArgumentException("want at least one endpoint, and https:// for each one if there is a token or tls");
        this.namespace = URLEncoder.encode(namespace, UTF_8);
        this.timeout = timeout;
        this.token = token;
        this.http = (tls == null ? HttpClient.newBuilder() : HttpClient.newBuilder().sslContext(tls)).version(HttpClient.Version.HTTP_1_1).build();
    }

    public Optional<Stored> get(byte[] key, Option... options) {
        try {
            return Optional.of(stored(parse(call("GET", "kv", "output=json&key=" + escape(key), new byte[0], options))));
        } catch (Failure e) {
            if (e.reason.equals("KEY_NOT_FOUND")) return Optional.empty();
            throw e;
        }
    }

    public Receipt put(byte[] key, byte[] value, Option... options) { return receipt(call("PUT", "kv", "key=" + escape(key), value, options)); }
    public Receipt delete(byte[] key, Option... options) { return receipt(call("DELETE", "kv", "key=" + escape(key), new byte[0], options)); }
    /** Changes when a value expires, by the option ttl or FOR_EVER. */
    public Receipt setTtl(byte[] key, Option... options) { return receipt(call("POST", "ttl", "key=" + escape(key), new byte[0], options)); }
    public long increment(byte[] key, long by) { return (Long) parse(call("POST", "incr", "key=" + escape(key), new byte[0], by(by))).get("value"); }

    /** Applies all operations or none, and returns their numbers, or null for those that have none. */
    public List<Long> transaction(Operation... operations) {
        var body = new StringJoiner(",", "[", "]");
        for (var op : operations) {
            var fields = new StringJoiner(",", "{", "}").add("\"operation\":" + quote(op.kind)).add("\"key_base64\":" + base64(op.key));
            if (op.value != null) fields.add("\"value_base64\":" + base64(op.value));
            for (var o : op.options) fields.add(quote(o.name) + ":" + (o.name.equals("by") ? Long.valueOf(o.value) : quote(o.value)));
            body.add(fields.toString());
        }
        var results = (List<?>) parse(call("POST", "transaction", "", utf8(body.toString()))).get("results");
        return results.stream().map(r -> (Long) ((Map<?, ?>) r).get("value")).toList();
    }

    /** Passes records to each in the order of their keys, until it returns false. The timeout counts for each hundred. */
    public void scan(byte[] prefix, Predicate<Stored> each, Option... options) {
        for (byte[] last = {}; ; ) {
            var lines = call("GET", "scan", "limit=" + PAGE + "&prefix=" + escape(prefix) + "&start=" + escape(last), new byte[0], options);
            var page = lines.lines().map(line -> stored(parse(line))).toList();
            for (var record : page) if (!Arrays.equals(record.key, last) && !each.test(record)) return;
            if (page.size() < PAGE) return;
            last = page.get(PAGE - 1).key;
        }
    }

    /** Acquires a lock. It fails with CONDITION_FAILED if somebody else still holds the lock after wait. */
    public Lock lock(byte[] key, Duration ttl, Duration wait) {
        for (long end = now() + wait.toMillis(); ; sleep(50 + (long) (200 * Math.random()))) {
            try {
                long began = now();
                var lock = new Lock(this, key, ttl, put(key, utf8("a Java program"), ttl(ttl), ABSENT).version);
                if (now() - began > ttl.toMillis() / 2) lock.renew(); // the answer was late, so the lock may have ended
                return lock;
            } catch (Failure e) {
                if (!e.reason.equals("CONDITION_FAILED") || now() >= end) throw e;
            }
        }
    }

    /** Passes every change to each at least once, until it returns false. It has begun with its first watermark. from is a token or null. */
    public void watch(byte[] prefix, String from, boolean fromStart, Predicate<Change> each) {
        for (String position = from == null ? "" : from; ; current = (current + 1) % endpoints.size(), sleep(100 + (long) (200 * Math.random()))) {
            var query = "?prefix=" + escape(prefix) + "&from_start=" + fromStart + "&token=" + escape(utf8(position));
            try { // HttpClient cannot limit the silence within a reply
                var conn = (HttpURLConnection) URI.create(endpoints.get(current) + "/v1/watch/" + namespace + query).toURL().openConnection();
                if (conn instanceof HttpsURLConnection secure) secure.setSSLSocketFactory(http.sslContext().getSocketFactory());
                if (token != null) conn.setRequestProperty("Authorization", "Bearer " + token);
                conn.setConnectTimeout(10_000);
                conn.setReadTimeout(10_000); // nodes send every second
                try {
                    if (conn.getResponseCode() != 200) {
                        var body = conn.getErrorStream();
                        var e = failure(conn.getResponseCode(), body == null ? "" : new String(body.readAllBytes(), UTF_8));
                        if (e.mayPass()) continue;
                        throw e;
                    }
                    var in = new BufferedReader(new InputStreamReader(conn.getInputStream(), UTF_8));
                    for (String line; (line = in.readLine()) != null && !Thread.currentThread().isInterrupted(); ) {
                        if (!line.startsWith("data: ") || in.readLine() == null) continue; // an event ends with an empty line
                        var doc = parse(line.substring(6));
                        var change = new Change((String) doc.get("kind"), doc.containsKey("version") ? stored(doc) : null, (String) doc.get("token"));
                        if (change.kind.equals("error")) break; // if it lasts, the next request gets it with its status
                        fromStart |= change.kind.equals("listing"); // a list that breaks off has to begin again
                        position = change.kind.equals("listing") ? "" : Objects.requireNonNullElse(change.token, position);
                        if (!each.test(change)) return;
                    }
                } finally {
                    conn.disconnect();
                }
            } catch (IOException e) {
                if (!failure(e).mayPass()) throw failure(e);
            }
        }
    }

    // Repeats a request. A write has an identifier, by which a conditional namespace carries it out once. In others it has a time by
    // which it must begin, and the next attempt waits for that time, so that a late attempt never wins.
    private String call(String method, String kind, String query, byte[] body, Option... options) {
        var request = HttpRequest.newBuilder().method(method, HttpRequest.BodyPublishers.ofByteArray(body));
        if (token != null) request.header("Authorization", "Bearer " + token);
        for (var o : options) {
            if (o.equals(ABSENT)) request.header("If-None-Match", "*");
            else if (o.name.equals("if")) request.header("If-Match", o.equals(PRESENT) ? "*" : '"' + o.value + '"');
            else query += "&" + o.name + "=" + escape(utf8(o.value));
        }
        boolean writes = !method.equals("GET"), unsure = false;
        String id = null;
        for (long end = now() + timeout.toMillis(), attempts = 1; ; attempts++) {
            int at = current, count = endpoints.size();
            long window = Math.max(100, Math.min(600 * Math.min(1 + (attempts - 1) / count, 8) + body.length / 1000, end - now() - CLOCK_MARGIN));
            Long began = null;
            Failure error;
            try {
                if (writes && (clock == null || now() - clock.heard > 60_000)) send(HttpRequest.newBuilder(), at, "/v1/ready", Math.min(window + 1500, end - now()));
                var known = clock;
                began = now();
                if (writes) {
                    long cluster = known.cluster + began - known.heard;
                    id = id != null ? id : cluster + "." + UUID.randomUUID();
                    request.setHeader("Idempotency-Key", id).setHeader("Kvasir-Start-By", Long.toString(cluster + window));
                }
                long limit = Math.max(10, Math.min(window + 1500, end - began));
                return send(request, at, "/v1/" + kind + "/" + namespace + "?" + query + "&timeout=" + limit + "ms", limit);
            } catch (Failure e) {
                error = e;
            }
            long pause = attempts % count != 0 ? 0 : 50 + (long) (200 * Math.random());
            if (writes && began != null && (error.is(0, 500, 502, 504) || error.reason.equals("INTERRUPTED"))) {
                unsure = true;
                pause = Math.max(pause, began + window + CLOCK_MARGIN - now());
            }
            if (error.reason.equals("CONTENDED") && kind.equals("transaction")) { // no attempt with this identifier can succeed
                unsure = false;
                id = null;
            }
            if (!error.mayPass() || now() + pause >= end || !slept(pause)) {
                if (!unsure || error.is(409, 412)) throw error;
                slept(pause);
                throw new Failure("OUTCOME_UNKNOWN", "the write may or may not have taken effect; " + error.getMessage(), 504);
            }
            current = (at + 1) % count;
        }
    }

    private String send(HttpRequest.Builder request, int at, String path, long limit) {
        var sent = http.sendAsync(request.uri(URI.create(endpoints.get(at) + path)).build(), HttpResponse.BodyHandlers.ofString(UTF_8));
        try {
            var reply = sent.get(Math.max(10, limit), TimeUnit.MILLISECONDS);
            var heard = reply.headers().firstValueAsLong("Kvasir-Clock");
            heard.ifPresent(cluster -> clock = new Clock(cluster, now()));
            if (reply.statusCode() != 200 || heard.isEmpty()) throw failure(reply.statusCode(), reply.body());
            return reply.body();
        } catch (ExecutionException | TimeoutException e) {
            throw failure(Objects.requireNonNullElse(e.getCause(), e));
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            throw new Failure("INTERRUPTED", e, 400);
        } finally {
            sent.cancel(true);
        }
    }

    private static Failure failure(Throwable e) {
        if (e.getCause() instanceof java.security.cert.CertificateException) return new Failure("BAD_CERTIFICATE", e, 400);
        return new Failure("NOT_REACHABLE", e, e instanceof ConnectException ? 503 : 0);
    }

    private static Failure failure(int status, String body) { // without a reason it is from a proxy, which may have passed the request on
        if (body.startsWith("{\"reason\":")) return new Failure(parse(body), status);
        return new Failure("NOT_KVASIR", "status " + status + ": " + body.substring(0, Math.min(200, body.length())), status >= 500 ? 502 : 400);
    }

    private static long now() { return System.nanoTime() / 1_000_000; }
    private static void sleep(long millis) { if (!slept(millis)) throw new Failure("INTERRUPTED", "the thread was interrupted", 400); }
    private static boolean slept(long millis) {
        try { Thread.sleep(millis); } catch (InterruptedException e) { Thread.currentThread().interrupt(); }
        return !Thread.currentThread().isInterrupted();
    }

    private static String escape(byte[] data) { return URLEncoder.encode(new String(data, ISO_8859_1), ISO_8859_1); }
    private static String base64(byte[] data) { return '"' + Base64.getEncoder().encodeToString(data) + '"'; }
    private static String quote(String text) { return text.chars().mapToObj(c -> "\\u%04x".formatted(c)).collect(Collectors.joining("", "\"", "\"")); }
    private static Receipt receipt(String json) {
        var doc = parse(json);
        return new Receipt((String) doc.get("version"), (Long) doc.get("acknowledged"), (Long) doc.get("needed"));
    }

    private static Stored stored(Map<?, ?> doc) {
        var expiresAt = doc.get("expires_at") instanceof String at ? Instant.parse(at) : null;
        return new Stored(field(doc, "key"), field(doc, "value"), (String) doc.get("version"), expiresAt);
    }

    private static byte[] field(Map<?, ?> doc, String name) {
        return doc.get(name + "_base64") instanceof String s ? Base64.getDecoder().decode(s) : utf8(Objects.toString(doc.get(name), ""));
    }

    // Reads JSON as nodes write it, without spaces.
    static Map<?, ?> parse(String json) { return (Map<?, ?>) read(java.nio.CharBuffer.wrap(json + "\n")); }

    private static Object read(java.nio.CharBuffer in) {
        var text = new StringBuilder();
        char c = in.get();
        if (c == '{' || c == '[') {
            var items = new ArrayList<Object>(); // of an object: names and values in turn
            for (char next = "]}".indexOf(in.charAt(0)) < 0 ? ',' : in.get(); next == ',' || next == ':'; next = in.get()) items.add(read(in));
            var fields = new HashMap<Object, Object>();
            for (int i = 0; c == '{' && i < items.size(); i += 2) fields.put(items.get(i), items.get(i + 1));
            return c == '{' ? fields : items;
        }
        if (c != '"') {
            for (text.append(c); ",]}\n".indexOf(in.charAt(0)) < 0; ) text.append(in.get());
            return text.toString().matches("-?\\d+") ? (Object) new java.math.BigInteger(text.toString()).longValue() : text.toString();
        }
        while ((c = in.get()) != '"') {
            if (c != '\\') text.append(c);
            else if ((c = in.get()) == 'u') text.append((char) Integer.parseInt("" + in.get() + in.get() + in.get() + in.get(), 16));
            else text.append("bfnrt".indexOf(c) < 0 ? c : "\b\f\n\r\t".charAt("bfnrt".indexOf(c)));
        }
        return text.toString();
    }
}
