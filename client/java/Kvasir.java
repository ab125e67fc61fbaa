import static java.nio.charset.StandardCharsets.*;

import java.io.*;
import java.net.*;
import java.net.http.*;
import java.time.*;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.*;
import java.util.stream.Collectors;
import javax.net.ssl.*;

/**
 * The Java client of Kvasir, over its HTTP port. It is one file, and needs Java 17 and nothing else: add your package line. Threads
 * can share a client. Each call tries the endpoints in turn until the timeout has passed. Endpoints with https:// use TLS.
 */
public final class Kvasir {
    /** The type is null, or for a collection of Redis hash, list, set, zset or stream. The value is then only a label: do not copy it. */
    public record Stored(byte[] key, byte[] value, String version, Instant expiresAt, String type) {
        public Stored(byte[] key, byte[] value, String version, Instant expiresAt) { this(key, value, version, expiresAt, null); }
        public String text() { return new String(value, UTF_8); }
        public String keyText() { return new String(key, UTF_8); }
    }
    public record Receipt(String version, long acknowledged, long needed) {}
    /** The kind is put, del or expired, with a record; watermark, with a token to continue from; or listing or listed. */
    public record Change(String kind, Stored record, String token) {}
    /**
     * A change with what else is known: when it was made, or how far a watermark reaches; whether a watermark has passed that time; whether
     * the value was left out, by KEYS_ONLY or because the feed keeps no values; and why a watermark does not advance, or null.
     */
    public record Event(Change change, Instant at, boolean late, boolean withoutValue, String stalled) {}
    /** An option of a call, or of an operation of a transaction. One that the call does not have is an error. */
    public record Option(String name, String value) {}
    /** The kind is put, delete, increment (or incr), append or check. Only put and append have a value. */
    public record Operation(String kind, byte[] key, byte[] value, Option... options) {}

    public static final Option ABSENT = ifVersion("absent"), PRESENT = ifVersion("present");
    public static Option ifVersion(String version) { return new Option("if", Objects.requireNonNull(version)); }
    /** The key has exactly this value. Outside a transaction, it can have up to 16 KiB. */
    public static Option ifEquals(byte[] value) { return new Option("if_equals bytes", new String(value, ISO_8859_1)); }
    /** Bounds of the number that the key has before the write. A write may have both. A key without a value counts as 0. */
    public static Option ifAtLeast(long least) { return new Option("if_at_least", Long.toString(least)); }
    public static Option ifAtMost(long most) { return new Option("if_at_most", Long.toString(most)); }
    /** KEEP leaves the expiry as it is, in a conditional namespace. */
    public static final Option FOR_EVER = new Option("ttl", "never"), KEEP = new Option("ttl", "keep");
    public static Option ttl(Duration ttl) { return new Option("ttl", ttl.toMillis() + "ms"); }
    public static Option by(long number) { return new Option("by", Long.toString(number)); }
    /** A quorum is a count, a share such as "40%", "one", "quorum" or "all". */
    public static Option w(String quorum) { return new Option("w", quorum); }
    public static Option r(String quorum) { return new Option("r", quorum); }
    public static Option timeout(Duration timeout) { return new Option("timeout", Long.toString(timeout.toMillis())); }
    /** Identifies a write of a conditional namespace, so that it can be repeated after OUTCOME_UNKNOWN. That failure has it in its details. */
    public static Option requestId(String id) { return new Option("request_id", Objects.requireNonNull(id)); }
    /** Options of scans and watches. The end is the key after the last one. */
    public static Option start(byte[] key) { return new Option("start bytes", new String(key, ISO_8859_1)); }
    public static Option end(byte[] key) { return new Option("end bytes", new String(key, ISO_8859_1)); }
    public static Option limit(long records) { return new Option("limit", Long.toString(records)); }
    public static Option from(String token) { return new Option("token", Objects.requireNonNull(token)); }
    public static final Option KEYS_ONLY = new Option("keys_only", "true"), IN_ORDER = new Option("in_order", "true");
    /** Makes a watch also deliver a change of the kind expired for each value that expires. It implies IN_ORDER. */
    public static final Option EXPIRIES = new Option("expiries", "true");
    /** Makes a scan begin with its last key. */
    public static final Option REVERSE = new Option("reverse", "true");
    public static final Option FROM_START = new Option("from_start", "true");
    public static byte[] utf8(String text) { return text.getBytes(UTF_8); }

    /** The reason is for programs, such as CONDITION_FAILED. A write had no effect unless it is OUTCOME_UNKNOWN. */
    public static final class Failure extends RuntimeException {
        private static final long serialVersionUID = 1;
        public final String reason;
        public final int status; // 0 if a request may have arrived, and got no reply
        public final transient Stored present;
        public final transient Map<?, ?> details;
        public final byte[] key; // that of a transaction which the failure is about, or null

        private Failure(Map<?, ?> doc, int status) {
            super(doc.get("reason") + ": " + doc.get("message"));
            this.reason = Objects.requireNonNull((String) doc.get("reason"));
            this.status = status;
            this.present = doc.get("present") instanceof Map<?, ?> p ? stored(p) : doc.get("present") instanceof Stored p ? p : null;
            this.details = doc.get("details") instanceof Map<?, ?> d ? d : Map.of();
            this.key = field(doc, "key").length > 0 ? field(doc, "key") : null;
        }

        private Failure(String reason, Object message, int status) { this(Map.of("reason", reason, "message", message), status); }
        private boolean is(Integer... statuses) { return List.of(statuses).contains(status); }
        private boolean mayPass() { return is(0, 429, 502, 503, 504); }

        /** Returns a failed condition with another message, and other failures as they are. */
        private Failure reworded(String message) {
            return !is(412) ? this : new Failure(Map.of("reason", reason, "message", message, "present", present == null ? "" : present), status);
        }
    }

    /** A lock ends after its time to live unless it is renewed. Then renew and close fail with CONDITION_FAILED. */
    public record Lock(Kvasir client, byte[] key, Duration ttl, String version) implements AutoCloseable {
        /** Returns a number that is greater than that of every earlier holder. */
        public long token() { return order(version)[0]; }
        public void renew() { whileHeld(() -> client.setTtl(key, Kvasir.ttl(ttl), ifVersion(version)), "the lock ended before it was renewed"); }
        @Override public void close() { whileHeld(() -> client.delete(key, ifVersion(version)), "the lock ended before it was released"); }

        private static void whileHeld(Runnable write, String otherwise) {
            try {
                write.run();
            } catch (Failure e) {
                throw e.reworded(otherwise);
            }
        }
    }

    private static final int CLOCK_MARGIN = 500; // how far the clocks of three nodes may be apart
    private static final int MAX_EQUALS_BYTES = 16 << 10; // escaped, such a value still fits into a URL
    private record Clock(long cluster, long heard) {}
    private final List<String> endpoints;
    private final String namespace, authorization;
    private final Duration timeout;
    private final HttpClient.Builder connector;
    private final Map<String, Long> abandoned = new ConcurrentHashMap<>(); // until when an interrupted write of a key may still begin
    private volatile HttpClient http;
    private long renewed = now() - 1000; // when http was last replaced; connector guards it
    private volatile int current;
    private volatile Clock clock;
    // Later than the versions of this client's writes.
    private final AtomicLong timestamp = new AtomicLong();

    public Kvasir(List<String> endpoints, String namespace) { this(endpoints, namespace, Duration.ofSeconds(10), null, null); }
    /** The token and tls may be null. */
    public Kvasir(List<String> endpoints, String namespace, Duration timeout, String token, SSLContext tls) {
        this(token == null ? null : "Bearer " + token, endpoints, namespace, timeout, tls);
    }
    /** The tls may be null. */
    public Kvasir(List<String> endpoints, String namespace, Duration timeout, String user, String password, SSLContext tls) {
        this("Basic " + Base64.getEncoder().encodeToString(utf8(user.concat(":").concat(password))), endpoints, namespace, timeout, tls);
    }

    private Kvasir(String authorization, List<String> endpoints, String namespace, Duration timeout, SSLContext tls) {
        this.endpoints = endpoints.stream().map(e -> endpoint(e.contains("://") ? e : (tls == null ? "http://" : "https://") + e)).toList();
        if (endpoints.isEmpty() || (authorization != null || tls != null) && !this.endpoints.stream().allMatch(e -> e.startsWith("https:")))
            throw new IllegalArgumentException("want at least one endpoint, and https:// for each one if there is a token, a password or tls");
        this.namespace = URLEncoder.encode(namespace, UTF_8);
        this.timeout = timeout;
        this.authorization = authorization;
        this.connector = (tls == null ? HttpClient.newBuilder() : HttpClient.newBuilder().sslContext(tls)).version(HttpClient.Version.HTTP_1_1);
        this.http = connector.build();
    }

    public Optional<Stored> get(byte[] key, Option... options) {
        try {
            return Optional.of(call("kv", arguments("key", key, options, new Option("output", "json")), null, reply -> {
                var record = stored(parse(reply.body()));
                if (!Arrays.equals(record.key, key)) throw new IllegalStateException("it has another key");
                return record;
            }));
        } catch (Failure e) {
            if (e.reason.equals("KEY_NOT_FOUND")) return Optional.empty();
            throw e;
        }
    }

    /** Returns the records of up to 100 keys as they were at one moment. It needs a conditional namespace. */
    public List<Optional<Stored>> getAll(List<byte[]> keys, Option... options) {
        var body = keys.stream().map(key -> "{\"key_base64\":" + base64(key) + "}").collect(Collectors.joining(",", "[", "]"));
        return call("getall", arguments(null, null, options), utf8(body), reply -> ((List<?>) parse(reply.body()).get("records")).stream()
            .map(r -> Optional.ofNullable(r instanceof Map<?, ?> doc ? stored(doc) : null)).toList());
    }

    public Receipt put(byte[] key, byte[] value, Option... options) { return call("put", arguments("key", key, options), value.clone(), Kvasir::receipt); }
    public Receipt delete(byte[] key, Option... options) { return call("delete", arguments("key", key, options), new byte[0], Kvasir::receipt); }
    /** Changes when a value expires, by the option ttl or FOR_EVER. */
    public Receipt setTtl(byte[] key, Option... options) { return call("ttl", arguments("key", key, options), new byte[0], Kvasir::receipt); }
    /** Returns the new number. The option ttl is for a key that has no value. */
    public long increment(byte[] key, long by, Option... options) { return call("incr", arguments("key", key, options, by(by)), new byte[0], Kvasir::number); }
    /** Returns the new length of the value. The option ttl is for a key that has no value. */
    public long append(byte[] key, byte[] suffix, Option... options) { return call("append", arguments("key", key, options), suffix.clone(), Kvasir::number); }

    public List<Long> transaction(Operation... operations) { return transaction(List.of(operations)); }
    /** Applies all operations or none, and returns their numbers, or null for those that have none. */
    public List<Long> transaction(List<Operation> operations, Option... options) {
        var body = new StringJoiner(",", "[", "]");
        for (var op : operations) {
            var fields = new StringJoiner(",", "{", "}").add("\"operation\":" + quote(op.kind.equals("increment") ? "incr" : op.kind));
            fields.add("\"key_base64\":" + base64(op.key));
            if (op.value != null) fields.add("\"value_base64\":" + base64(op.value));
            arguments(null, null, op.options).forEach((name, value) -> fields.add(switch (name) {
                case "by", "if_at_least", "if_at_most" -> quote(name) + ":" + Long.parseLong(value);
                case "if_equals" -> "\"if_equals_base64\":" + base64(value.getBytes(ISO_8859_1));
                default -> quote(name) + ":" + quote(value);
            }));
            body.add(fields.toString());
        }
        return call("transaction", arguments(null, null, options), utf8(body.toString()),
            reply -> ((List<?>) parse(reply.body()).get("results")).stream().map(r -> (Long) ((Map<?, ?>) r).get("value")).toList());
    }

    /** Passes records to each in the order of their keys, until it returns false. The timeout counts for each page. */
    public void scan(byte[] prefix, Predicate<Stored> each, Option... options) {
        var query = arguments("prefix", prefix, options);
        long left = Long.parseLong(query.getOrDefault("limit", Long.toString(Long.MAX_VALUE)));
        if (left < 1) throw new Failure("BAD_REQUEST", "the limit is " + left + ": want a number above 0", 400);
        byte[] last = null;
        for (var page = new Page(List.of(), true, ""); page.more; ) {
            query.put("limit", Long.toString(Math.min(left, 999) + 1)); // a page may begin with the last key again
            query.put("prefer", page.resume.isEmpty() ? "page" : "page=" + page.resume);
            page = call("scan", new HashMap<>(query), null, Kvasir::page);
            var before = last;
            for (var record : page.records) {
                if (Arrays.equals(record.key, before)) continue;
                last = record.key.clone();
                if (!each.test(record) || --left == 0) return;
            }
            if (last != before) query.put(query.containsKey("reverse") ? "end" : "start", start(last).value);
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
                if (e.is(412) && now() < end) continue;
                if (e.present == null) throw e;
                throw e.reworded("the lock is held " + (e.present.expiresAt == null ? "without an expiry" : "until " + e.present.expiresAt));
            }
        }
    }

    /** Is the other watch, with from as a token or null. */
    public void watch(byte[] prefix, String from, boolean fromStart, Predicate<Change> each) {
        watch(prefix, event -> each.test(event.change), from(from == null ? "" : from), new Option("from_start", Boolean.toString(fromStart)));
    }

    /** Passes every change to each at least once, until it returns false. It has begun with its first watermark. */
    public void watch(byte[] prefix, Predicate<Event> each, Option... options) {
        var query = arguments("prefix", prefix, options);
        int silence = (int) Math.max(3000, Math.min(timeout.toMillis(), 10_000)); // nodes send every second
        // A proxy that buffers shows from the start: the watch is silent again and again, while its endpoint answers other requests in between.
        boolean begun = false;
        for (int silent = 0, answers = 0, at = current; ; sleep(100 + (long) (200 * Math.random()))) {
            try (var events = new Events(at, query, silence)) {
                for (Event event; !Thread.currentThread().isInterrupted() && (event = events.next()) != null; begun = true) {
                    if (event.change.kind.equals("listing")) query.putAll(Map.of("token", "", "from_start", "true")); // a list that breaks off begins again
                    if (event.change.token != null) query.put("token", event.change.token);
                    if (!each.test(event)) return;
                }
            } catch (IOException e) {
                var failure = e.getCause() instanceof Failure refusal ? refusal : failure(e);
                if (!failure.mayPass()) throw failure;
                silent = e instanceof SocketTimeoutException ? silent + 1 : 0;
            }
            answers = !begun && silent >= 2 && isReady(at, silence) ? answers + 1 : 0;
            if (answers == 0) current = at = (at + 1) % endpoints.size();
            if (answers == 2)
                throw new Failure("NOT_KVASIR", "the node answers, but its events do not arrive: turn off the buffering of the proxy in between", 400);
        }
    }

    /** The reply to one request of a watch. It does not use HttpClient, which cannot limit the silence within a reply. */
    private final class Events implements Closeable {
        private final HttpURLConnection conn;
        private final boolean ordered;
        private final Queue<Event> held = new ArrayDeque<>();
        private BufferedReader in;
        private boolean listing;

        Events(int at, Map<String, String> query, int silence) throws IOException {
            ordered = "true".equals(query.get("in_order")) || "true".equals(query.get("expiries"));
            conn = (HttpURLConnection) URI.create(endpoints.get(at) + target("watch", query)).toURL().openConnection();
            if (conn instanceof HttpsURLConnection secure) secure.setSSLSocketFactory(http.sslContext().getSocketFactory());
            if (authorization != null) conn.setRequestProperty("Authorization", authorization);
            conn.setInstanceFollowRedirects(false);
            conn.setConnectTimeout(silence);
            conn.setReadTimeout(silence);
        }

        /** Returns null at the end. Ordered changes wait for their watermark, since the stream may break within a transaction. */
        Event next() throws IOException {
            if (!held.isEmpty()) return held.remove();
            for (Event event; (event = read()) != null; ) {
                held.add(event);
                if (event.change.kind.equals("listing") || event.change.kind.equals("listed")) listing = event.change.kind.equals("listing");
                if (!ordered || listing || event.change.record == null) return held.remove();
            }
            return null;
        }

        /** A refusal is the cause of the exception, so that the failures of each are not taken for one. */
        private Event read() throws IOException {
            try {
                if (in == null) {
                    int status = conn.getResponseCode();
                    boolean ofNode = conn.getHeaderField("Kvasir-Clock") != null;
                    var body = conn.getErrorStream();
                    if (status != 200 || !ofNode) throw failure(status, ofNode, body == null ? "" : new String(body.readAllBytes(), UTF_8));
                    in = new BufferedReader(new InputStreamReader(conn.getInputStream(), UTF_8));
                }
                for (String line; (line = in.readLine()) != null; ) {
                    if (!line.startsWith("data: ") || in.readLine() == null) continue; // an event ends with an empty line
                    var doc = parse(line.substring(6));
                    return doc.get("kind").equals("error") ? null : event(doc); // if it lasts, the next request gets it with its status
                }
                return null;
            } catch (RuntimeException e) {
                throw new IOException(e);
            }
        }

        @Override public void close() { conn.disconnect(); }
    }

    /** Copies a range into memory, and keeps the copy up to date. It has the options start and end. The namespace needs a feed. */
    public Mirror mirror(byte[] prefix, Option... options) {
        if (!Set.of("start", "end").containsAll(arguments(null, null, options).keySet()))
            throw new Failure("BAD_REQUEST", "a mirror has only the options start and end", 400);
        return new Mirror(prefix, options).start();
    }

    /**
     * A copy of a range of keys in memory, which a thread keeps up to date until close. Reading it takes no request, and also works while
     * the cluster cannot be reached: watermark says how old it may be.
     */
    public final class Mirror implements AutoCloseable {
        private final Thread follower;
        private final CountDownLatch listed = new CountDownLatch(1);
        // The last change of each key. A deletion stays until the watermark has passed it, because older changes may come again.
        private volatile NavigableMap<byte[], Event> changes;
        private NavigableMap<byte[], Event> applying; // readers keep the former records until a list is complete
        private volatile RuntimeException ended;
        private volatile Instant watermark;
        private volatile long heard = now();
        private long swept = now();

        private Mirror(byte[] prefix, Option[] range) {
            var options = Arrays.copyOf(range, range.length + 1);
            options[range.length] = FROM_START;
            follower = new Thread(() -> {
                try {
                    watch(prefix, this::follow, options);
                } catch (RuntimeException e) {
                    if (ended == null) ended = e;
                }
                listed.countDown();
            }, "kvasir mirror");
        }

        /** Values expire by the clock of this machine. */
        public Optional<Stored> get(byte[] key) { return Optional.ofNullable(live(read().get(key), Instant.now())); }
        /** Returns the records in the order of their keys. */
        public List<Stored> all() { return read().values().stream().map(e -> live(e, Instant.now())).filter(Objects::nonNull).toList(); }
        /** Returns a time before which every acknowledged write is in the mirror, or null at first. */
        public Instant watermark() { return watermark; }

        @Override public void close() {
            if (ended == null) ended = new IllegalStateException("the mirror is closed");
            follower.interrupt();
        }

        private Mirror start() {
            follower.setDaemon(true);
            follower.start();
            try {
                while (listed.getCount() > 0) {
                    if (now() - heard > timeout.toMillis()) throw new Failure("NOT_REACHABLE", "no endpoint has sent the records of the mirror in time", 503);
                    sleep(10);
                }
                read();
                return this;
            } catch (RuntimeException e) {
                close();
                throw e;
            }
        }

        private NavigableMap<byte[], Event> read() {
            if (ended != null) throw ended;
            return changes;
        }

        private boolean follow(Event event) {
            heard = now();
            switch (event.change.kind) {
                case "listing" -> applying = new ConcurrentSkipListMap<>(Arrays::compareUnsigned);
                case "listed" -> {
                    changes = applying;
                    listed.countDown();
                }
                case "watermark" -> {
                    if (changes == null || changes != applying) break;
                    watermark = event.at;
                    if (heard < swept + 60_000) break;
                    swept = heard;
                    changes.values().removeIf(e -> e.at.isBefore(event.at) && live(e, event.at) == null);
                }
                // A change with the version that the key has is not skipped: it may have another expiry.
                default -> applying.merge(event.change.record.key, event.withoutValue ? withValue(event) : event,
                    (had, got) -> Arrays.compare(order(had.change.record.version), order(got.change.record.version)) > 0 ? had : got);
            }
            return true;
        }

        // A node sends a change once a majority has it, so a read of a majority finds it, or a later one.
        private Event withValue(Event event) {
            for (var told = event.change.record; ; ) {
                try {
                    var found = Kvasir.this.get(told.key, r("quorum"));
                    return new Event(new Change(found.isPresent() ? "put" : "del", found.orElse(told), null), event.at, event.late, false, null);
                } catch (Failure e) {
                    if (!e.mayPass() || ended != null) throw e;
                }
            }
        }

        private static Stored live(Event event, Instant now) {
            var record = event != null && event.change.kind.equals("put") ? event.change.record : null;
            return record != null && record.expiresAt != null && !record.expiresAt.isAfter(now) ? null : record;
        }
    }

    // Repeats a request, which is a GET if it has no body. A write has an identifier, by which a conditional namespace carries it out once. In
    // others it has a time by which it must begin, and the next attempt waits for that time, so that a late attempt never wins.
    private <T> T call(String operation, Map<String, String> query, byte[] body, Function<HttpResponse<String>, T> parse) {
        boolean writes = body != null && !operation.equals("getall"), identified = writes && query.containsKey("request_id");
        // What stays in the query is refused by the node, such as the condition of a read.
        String id = writes ? query.remove("request_id") : null, condition = writes ? query.remove("if") : null, prefer = query.remove("prefer");
        String method = body == null ? "GET" : "POST", key = query.getOrDefault("key", ""); // proxies repeat a PUT or DELETE, but no POST
        if (query.getOrDefault("if_equals", "").length() > MAX_EQUALS_BYTES)
            throw new Failure("BAD_REQUEST", "the value of the condition has more than 16 KiB: use a transaction, or the version as the condition", 400);
        var request = HttpRequest.newBuilder();
        if (authorization != null) request.header("Authorization", authorization);
        if (prefer != null) request.header("Prefer", prefer);
        if ("absent".equals(condition)) request.header("If-None-Match", "*");
        else if (condition != null) request.header("If-Match", condition.equals("present") ? "*" : '"' + condition + '"');
        if (writes && abandoned.containsKey(key)) sleep(abandoned.getOrDefault(key, now()) - now());
        long end = now() + (query.containsKey("timeout") ? Long.parseLong(query.get("timeout")) : timeout.toMillis());
        Long quiet = null; // once an attempt may have taken effect: the time from which it can no longer begin
        Failure previous = null;
        for (long attempts = 1; ; attempts++) {
            int at = current, count = endpoints.size();
            long window = 600 * Math.min(1 + (attempts - 1) / count, 8) + (body == null ? 0 : body.length / 1000);
            window = Math.max(100, Math.min(window, end - now() - CLOCK_MARGIN));
            Long began = null;
            Failure error;
            try {
                if (writes && (clock == null || now() - clock.heard > 60_000)) ready(at, Math.min(window + 1500, end - now()));
                var known = clock;
                began = now();
                if (writes && !identified) {
                    long cluster = known.cluster + began - known.heard;
                    id = id != null ? id : cluster + "." + UUID.randomUUID();
                    request.setHeader("Kvasir-Start-By", Long.toString(cluster + window));
                    // A repeat says since when the key must not have changed, so that it does not undo a later write.
                    if (quiet != null) request.setHeader("Kvasir-Again", "true");
                    else request.setHeader("Kvasir-Since", Long.toString(Math.max(timestamp.get(), cluster << 16)));
                }
                if (writes) request.setHeader("Idempotency-Key", id.isEmpty() ? "empty" : id);
                long limit = Math.max(10, Math.min(window + 1500, end - began));
                query.put("timeout", limit + "ms");
                request.method(method, body == null ? HttpRequest.BodyPublishers.noBody() : HttpRequest.BodyPublishers.ofByteArray(body));
                return exchange(request, at, target(operation, query), limit, parse);
            } catch (Failure e) {
                error = e;
            }
            if (writes && began != null && (error.is(500, 502, 504) || error.status < 400 || error.reason.equals("INTERRUPTED")))
                quiet = began + window + CLOCK_MARGIN;
            if (error.reason.equals("CONTENDED") && operation.equals("transaction")) { // no attempt with this identifier can succeed
                if (identified) throw error;
                quiet = null;
                id = null;
            }
            long pause = Math.max(attempts % count != 0 ? 0 : 50 + (long) (200 * Math.random()), quiet == null ? 0 : quiet - now());
            if (error.reason.equals("CLOCK_SKEW")) timestamp.set(0); // it may be from a clock that was wrong
            if (!error.mayPass() || error.details.containsKey("final") || now() + pause >= end || !slept(pause)) {
                if (quiet == null && identified && error.mayPass()) quiet = now(); // an earlier call may have had the identifier
                boolean cutShort = error.reason.equals("NOT_REACHABLE") && now() + 10 >= end; // by the deadline, which must not hide the cause
                var cause = cutShort && previous != null ? previous : error;
                if (quiet == null || error.is(409, 412)) throw cause;
                abandoned.values().removeIf(time -> time < now());
                if (!slept(quiet - now())) abandoned.put(key, quiet);
                var message = "the write may or may not have taken effect; " + cause.getMessage();
                throw new Failure(Map.of("reason", "OUTCOME_UNKNOWN", "message", message, "details", Map.of("request_id", id)), 504);
            }
            previous = error;
            current = (at + 1) % count;
        }
    }

    private void ready(int at, long limit) { exchange(HttpRequest.newBuilder(), at, "/v1/ready", limit, reply -> reply); }

    private boolean isReady(int at, long limit) {
        try {
            ready(at, limit);
            return true;
        } catch (Failure e) {
            return false;
        }
    }

    // Sends a request once.
    private <T> T exchange(HttpRequest.Builder request, int at, String target, long limit, Function<HttpResponse<String>, T> parse) {
        var used = http;
        var sent = used.sendAsync(request.uri(URI.create(endpoints.get(at) + target)).build(), HttpResponse.BodyHandlers.ofString(UTF_8));
        try {
            var reply = sent.get(Math.max(10, limit), TimeUnit.MILLISECONDS);
            var heard = reply.headers().firstValueAsLong("Kvasir-Clock");
            heard.ifPresent(cluster -> clock = new Clock(cluster, now()));
            timestamp.accumulateAndGet(reply.headers().firstValueAsLong("Kvasir-Timestamp").orElse(0), Math::max);
            if (reply.statusCode() != 200 || heard.isEmpty()) throw failure(reply.statusCode(), heard.isPresent(), reply.body());
            return parse.apply(reply);
        } catch (ExecutionException | TimeoutException e) {
            synchronized (connector) { // what has ended this connection has most likely ended the idle ones, and only a new client has none
                if (!(e.getCause() instanceof ConnectException) && used == http && now() - renewed >= 1000) {
                    http = connector.build();
                    renewed = now();
                }
            }
            throw failure(Objects.requireNonNullElse(e.getCause(), e));
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            throw new Failure("INTERRUPTED", e, 400);
        } catch (RuntimeException e) {
            throw e instanceof Failure known ? known : new Failure("NOT_KVASIR", "the reply was cut off, or belongs to another request: " + e, 502);
        } finally {
            sent.cancel(true);
        }
    }

    // Returns options by their names, with a key or a prefix. The values have a character for each byte.
    private static Map<String, String> arguments(String name, byte[] key, Option[] options, Option... more) {
        var all = new LinkedHashMap<String, String>();
        if (name != null) all.put(name, new String(key, ISO_8859_1));
        for (var list : List.of(options, more)) {
            for (var o : list) {
                var plain = o.name.replace(" bytes", "");
                var value = plain.equals(o.name) ? new String(utf8(o.value), ISO_8859_1) : o.value;
                if (all.put(plain, value) != null) throw new Failure("BAD_REQUEST", "the option " + plain + " is given twice", 400);
            }
        }
        return all;
    }

    private String target(String operation, Map<String, String> query) {
        var parameters = query.entrySet().stream().map(e -> e.getKey() + "=" + URLEncoder.encode(e.getValue(), ISO_8859_1));
        return "/v1/" + operation + "/" + namespace + "?" + parameters.collect(Collectors.joining("&"));
    }

    private static String endpoint(String text) {
        var url = URI.create(text);
        if (!text.matches("https?://[^@?#]+") || url.getHost() == null)
            throw new IllegalArgumentException("an endpoint is HOST:PORT, or a URL with http:// or https:// and without a user or a query, such as 127.0.0.1:7405");
        return text.replaceAll("/+$", "");
    }

    private static Failure failure(Throwable e) {
        if (e.getCause() instanceof java.security.cert.CertificateException) return new Failure("BAD_CERTIFICATE", e, 400);
        return new Failure("NOT_REACHABLE", e, e instanceof ConnectException ? 503 : 0);
    }

    private static Failure failure(int status, boolean ofNode, String body) {
        if (status >= 400 && (ofNode || body.startsWith("{\"reason\":"))) return new Failure(parse(body), status);
        // A proxy has answered, which may have passed the request on. It sends 408 when it closes an idle connection.
        int meaning = status >= 500 || status == 408 || status < 0 ? 502 : Math.min(status, 400);
        return new Failure("NOT_KVASIR", "status " + status + ": " + body.substring(0, Math.min(200, body.length())).replaceAll("\\s+", " "), meaning);
    }

    private static long now() { return System.nanoTime() / 1_000_000; }
    private static void sleep(long millis) { if (!slept(millis)) throw new Failure("INTERRUPTED", "the thread was interrupted", 400); }
    private static boolean slept(long millis) {
        try { Thread.sleep(Math.max(0, millis)); } catch (InterruptedException e) { Thread.currentThread().interrupt(); }
        return !Thread.currentThread().isInterrupted();
    }

    private static String base64(byte[] data) { return '"' + Base64.getEncoder().encodeToString(data) + '"'; }
    private static String quote(String text) { return text.chars().mapToObj(c -> "\\u%04x".formatted(c)).collect(Collectors.joining("", "\"", "\"")); }

    // What follows reads replies. One that is not whole throws.

    private static long number(HttpResponse<String> reply) { return (Long) parse(reply.body()).get("value"); }

    private static Receipt receipt(HttpResponse<String> reply) {
        var doc = parse(reply.body());
        return new Receipt((String) doc.get("version"), (Long) doc.get("acknowledged"), (Long) doc.get("needed"));
    }

    private record Page(List<Stored> records, boolean more, String resume) {}

    private static Page page(HttpResponse<String> reply) {
        var docs = reply.body().lines().<Map<?, ?>>map(Kvasir::parse).toList();
        Map<?, ?> last = docs.isEmpty() ? Map.of() : docs.get(docs.size() - 1);
        if (last.containsKey("reason")) throw new Failure(last, 503); // if it lasts, the next request gets it with its status
        if (!Long.valueOf(docs.size() - 1).equals(last.get("records"))) throw new IllegalStateException("lines are missing");
        var records = docs.stream().limit(docs.size() - 1).map(Kvasir::stored).toList();
        return new Page(records, last.get("more").equals("true"), Objects.toString(last.get("resume"), ""));
    }

    private static Event event(Map<?, ?> doc) {
        var change = new Change((String) doc.get("kind"), doc.containsKey("version") ? stored(doc) : null, (String) doc.get("token"));
        boolean withoutValue = change.kind.equals("put") && !doc.containsKey("value") && !doc.containsKey("value_base64");
        return new Event(change, doc.get("at") instanceof String at ? Instant.parse(at) : null, doc.containsKey("late"), withoutValue, (String) doc.get("stalled"));
    }

    private static Stored stored(Map<?, ?> doc) {
        var expiresAt = doc.get("expires_at") instanceof String at ? Instant.parse(at) : null;
        var type = doc.get("type") instanceof String name && !name.equals("string") ? name : null;
        return new Stored(field(doc, "key"), field(doc, "value"), Objects.requireNonNull((String) doc.get("version")), expiresAt, type);
    }

    // Returns numbers that compare as versions do. A version is MILLISECONDS.COUNTER@INCARNATION, perhaps with /CHANGED.
    private static long[] order(String version) {
        var n = Arrays.stream((version + "/0").split("[.@/]")).mapToLong(Long::parseLong).toArray();
        return new long[] {n[0] << 16 | n[1], n[2], n[3]};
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
