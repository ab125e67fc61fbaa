import java.io.*;
import java.nio.charset.StandardCharsets;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.stream.*;
import javax.net.ssl.*;

/** Makes the calls of ../cases.jsonl for the tests of internal/gateway/httpkv: one case on each line, with bytes in hex. Further fields are options. */
final class Cases {
    private final Map<Object, Kvasir> clients = new HashMap<>();
    private final Deque<Kvasir.Lock> locks = new ArrayDeque<>();
    private Thread watcher;
    private BlockingQueue<String> changes;
    private Kvasir.Mirror mirror;
    private String version;

    public static void main(String[] args) throws Exception {
        var cases = new Cases();
        var in = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = in.readLine()) != null; ) {
            try {
                var c = Kvasir.parse(line);
                for (long i = 1; c.get("times") instanceof Long times && i < times; i++) cases.run(c);
                System.out.println(cases.run(c));
            } catch (Kvasir.Failure e) {
                System.out.println(shown(e));
            } catch (NullPointerException | IllegalArgumentException e) {
                System.out.println("error BAD_REQUEST # " + e);
            }
        }
        System.exit(0);
    }

    private String run(Map<?, ?> c) throws Exception {
        var db = clients.get(c.get("client"));
        byte[] key = bytes(c, "key"), prefix = c.containsKey("prefix") ? bytes(c, "prefix") : new byte[0];
        switch ((String) c.get("call")) {
            case "connect" -> clients.put(c.get("client"), connect(c));
            case "get" -> {
                return shown(db.get(key, options(c)));
            }
            case "get_all" -> {
                var keys = ((List<?>) c.get("keys")).stream().map(k -> HexFormat.of().parseHex((String) k)).toList();
                return db.getAll(keys, options(c)).stream().map(Cases::shown).collect(Collectors.joining(" "));
            }
            case "get_at_once" -> {
                var gets = LongStream.range(0, (Long) c.get("callers")).mapToObj(i -> CompletableFuture.supplyAsync(() -> db.get(key), r -> new Thread(r).start()));
                return gets.toList().stream().map(got -> shown(got.join())).distinct().collect(Collectors.joining(" "));
            }
            case "put" -> version = db.put(key, bytes(c, "value"), options(c)).version();
            case "delete" -> db.delete(key, options(c));
            case "set_ttl" -> db.setTtl(key, options(c));
            case "increment" -> {
                var options = Stream.of(options(c)).filter(o -> !o.name().equals("by")).toArray(Kvasir.Option[]::new);
                return Long.toString(db.increment(key, (Long) c.get("by"), options));
            }
            case "append" -> {
                return Long.toString(db.append(key, bytes(c, "suffix"), options(c)));
            }
            case "transaction" -> {
                var operations = ((List<?>) c.get("operations")).stream().map(op -> (Map<?, ?>) op)
                    .map(op -> new Kvasir.Operation((String) op.get("operation"), bytes(op, "key"), bytes(op, "value"), options(op)));
                return db.transaction(operations.toList(), options(c)).stream().map(n -> Objects.toString(n, "none")).collect(Collectors.joining(" "));
            }
            case "scan" -> {
                var all = new LinkedList<Kvasir.Stored>();
                db.scan(prefix, all::add, options(c));
                if (all.isEmpty()) return "0";
                return all.size() + " " + hex(all.getFirst().key()) + " " + hex(all.getLast().key()) + " " + all.stream().mapToInt(r -> r.value().length).sum();
            }
            case "lock" -> {
                var lock = db.lock(key, time(c, "ttl"), time(c, "wait"));
                if (!locks.isEmpty() && locks.peek().token() >= lock.token()) return "the token has not grown";
                locks.push(lock);
            }
            case "renew" -> locks.peek().renew();
            case "release" -> locks.peek().close();
            case "watch" -> watcher = watcher(db, prefix, options(c));
            case "change" -> {
                if (watcher.getState() == Thread.State.NEW) watcher.start(); // the watches of other languages begin when they are read
                return changes.take();
            }
            case "mirror" -> mirror = db.mirror(prefix, options(c));
            case "mirrored" -> { // waits until the mirror has a value
                while (!shown(mirror.get(key)).equals(hex(bytes(c, "value")))) Thread.sleep(10);
                return mirror.all().stream().map(r -> hex(r.key())).collect(Collectors.joining(" "));
            }
            default -> throw new IllegalStateException("unknown call");
        }
        return "ok";
    }

    private static Kvasir connect(Map<?, ?> c) throws Exception {
        var endpoints = ((List<?>) c.get("endpoints")).stream().map(String::valueOf).toList();
        var tls = endpoints.get(0).startsWith("https:") ? trusting(System.getenv("SSL_CERT_FILE")) : null;
        var namespace = (String) c.get("namespace");
        if (c.get("user") instanceof String user) return new Kvasir(endpoints, namespace, time(c, "timeout"), user, (String) c.get("password"), tls);
        return new Kvasir(endpoints, namespace, time(c, "timeout"), (String) c.get("token"), tls);
    }

    private Thread watcher(Kvasir db, byte[] prefix, Kvasir.Option[] options) {
        var told = changes = new LinkedBlockingQueue<>();
        var seen = new HashSet<String>();
        return new Thread(() -> {
            try {
                db.watch(prefix, event -> {
                    var record = event.change().record();
                    return record == null || !seen.add(event.change().kind() + record.version())
                        || told.add(event.change().kind() + " " + hex(record.key()) + " " + (event.withoutValue() ? "without value" : shown(Optional.of(record))));
                }, options);
            } catch (Kvasir.Failure e) {
                told.add(shown(e));
            }
        });
    }

    private Kvasir.Option[] options(Map<?, ?> c) {
        var given = c.entrySet().stream().filter(field -> !(field.getValue() instanceof Map)).map(field -> switch ((String) field.getKey()) {
            case "call", "client", "times", "operation", "operations", "key", "keys", "value", "suffix", "prefix" -> null;
            case "ttl" -> field.getValue().equals("keep") ? Kvasir.KEEP : Kvasir.ttl(time(c, "ttl"));
            case "timeout" -> Kvasir.timeout(time(c, "timeout"));
            case "by" -> Kvasir.by((Long) field.getValue());
            case "limit" -> Kvasir.limit((Long) field.getValue());
            case "start" -> Kvasir.start(bytes(c, "start"));
            case "end" -> new Kvasir.Option("end", new String(bytes(c, "end"), StandardCharsets.UTF_8)); // as text, unlike the start
            case "w" -> Kvasir.w((String) field.getValue());
            case "r" -> Kvasir.r((String) field.getValue());
            case "request_id" -> Kvasir.requestId((String) field.getValue());
            case "keys_only" -> Kvasir.KEYS_ONLY;
            case "reverse" -> Kvasir.REVERSE;
            case "in_order" -> Kvasir.IN_ORDER;
            case "expiries" -> Kvasir.EXPIRIES;
            case "from_start" -> Kvasir.FROM_START;
            case "condition", "if" -> switch ((String) field.getValue()) {
                case "absent" -> Kvasir.ABSENT;
                case "present" -> Kvasir.PRESENT;
                case "last" -> Kvasir.ifVersion(version);
                case "null" -> Kvasir.ifVersion(null);
                default -> Kvasir.ifVersion((String) field.getValue());
            };
            default -> new Kvasir.Option((String) field.getKey(), field.getValue().toString());
        }).filter(Objects::nonNull);
        return Stream.concat(given, c.get("condition") instanceof Map<?, ?> condition ? onValue(condition) : Stream.empty()).toArray(Kvasir.Option[]::new);
    }

    private static Stream<Kvasir.Option> onValue(Map<?, ?> c) {
        return c.keySet().stream().map(name -> switch ((String) name) {
            case "least" -> Kvasir.ifAtLeast(Long.parseLong((String) c.get(name)));
            case "most" -> Kvasir.ifAtMost(Long.parseLong((String) c.get(name)));
            default -> Kvasir.ifEquals(bytes(c, "value"));
        });
    }

    private static String shown(Optional<Kvasir.Stored> got) { return got.map(r -> hex(r.value()) + (r.expiresAt() == null ? "" : " expires") + (r.type() == null ? "" : r.type())).orElse("none"); }
    private static String shown(Kvasir.Failure e) { return "error " + e.reason + (e.present == null ? "" : " " + hex(e.present.value())) + " # " + e.getMessage(); }

    private static SSLContext trusting(String authority) throws Exception {
        var store = KeyStore.getInstance(KeyStore.getDefaultType());
        store.load(null, null);
        try (var pem = new FileInputStream(authority)) {
            store.setCertificateEntry("kvasir", CertificateFactory.getInstance("X.509").generateCertificate(pem));
        }
        var trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        trust.init(store);
        var tls = SSLContext.getInstance("TLS");
        tls.init(null, trust.getTrustManagers(), null);
        return tls;
    }

    private static byte[] bytes(Map<?, ?> c, String name) { return c.get(name) instanceof String s ? HexFormat.of().parseHex(s) : null; }
    private static Duration time(Map<?, ?> c, String name) { return Duration.ofMillis((Long) c.get(name)); }
    private static String hex(byte[] data) { return "<" + HexFormat.of().formatHex(data) + ">"; }
}
