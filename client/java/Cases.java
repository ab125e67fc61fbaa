import java.io.*;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.stream.Collectors;
import javax.net.ssl.*;

/** Makes the calls of ../cases.jsonl for TestClients of internal/httpkv: one case on each line, with bytes in hex. */
final class Cases {
    private final Map<Object, Kvasir> clients = new HashMap<>();
    private final Deque<Kvasir.Lock> locks = new ArrayDeque<>();
    private BlockingQueue<String> changes;
    private String version;

    public static void main(String[] args) throws Exception {
        var cases = new Cases();
        var in = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = in.readLine()) != null; ) {
            try {
                System.out.println(cases.run(Kvasir.parse(line)));
            } catch (Kvasir.Failure e) {
                System.out.println("error " + e.reason + (e.present == null ? "" : " " + hex(e.present.value())));
                System.err.println(e.getMessage());
            } catch (NullPointerException e) {
                System.out.println("error BAD_REQUEST");
            }
        }
        System.exit(0);
    }

    private String run(Map<?, ?> c) throws Exception {
        var db = clients.get(c.get("client"));
        byte[] key = bytes(c, "key");
        switch ((String) c.get("call")) {
            case "connect" -> {
                var endpoints = ((List<?>) c.get("endpoints")).stream().map(String::valueOf).toList();
                var tls = endpoints.get(0).startsWith("https:") ? trusting(System.getenv("SSL_CERT_FILE")) : null;
                clients.put(c.get("client"), new Kvasir(endpoints, (String) c.get("namespace"), time(c, "timeout"), (String) c.get("token"), tls));
            }
            case "get" -> {
                return db.get(key, options(c)).map(r -> hex(r.value()) + (r.expiresAt() == null ? "" : " expires")).orElse("none");
            }
            case "put" -> version = db.put(key, bytes(c, "value"), options(c)).version();
            case "delete" -> db.delete(key, options(c));
            case "set_ttl" -> db.setTtl(key, options(c));
            case "increment" -> {
                for (long i = 1; i < (Long) c.get("times"); i++) db.increment(key, (Long) c.get("by"));
                return Long.toString(db.increment(key, (Long) c.get("by")));
            }
            case "transaction" -> {
                var operations = ((List<?>) c.get("operations")).stream().map(op -> (Map<?, ?>) op)
                    .map(op -> new Kvasir.Operation((String) op.get("operation"), bytes(op, "key"), bytes(op, "value"), options(op)));
                var numbers = db.transaction(operations.toArray(Kvasir.Operation[]::new));
                return numbers.stream().map(n -> Objects.toString(n, "none")).collect(Collectors.joining(" "));
            }
            case "scan" -> {
                var keys = new LinkedList<String>();
                db.scan(bytes(c, "prefix"), r -> keys.add(hex(r.key())));
                return keys.size() + " " + keys.getFirst() + " " + keys.getLast();
            }
            case "lock" -> {
                var lock = db.lock(key, time(c, "ttl"), time(c, "wait"));
                if (!locks.isEmpty() && locks.peek().token() >= lock.token()) return "the token has not grown";
                locks.push(lock);
            }
            case "renew" -> locks.peek().renew();
            case "release" -> locks.peek().close();
            case "watch" -> {
                var told = changes = new LinkedBlockingQueue<>();
                var seen = new HashSet<String>();
                new Thread(() -> db.watch(bytes(c, "prefix"), null, true, change -> change.record() == null || !seen.add(change.record().version())
                    || told.add(change.kind() + " " + hex(change.record().key()) + " " + hex(change.record().value())))).start();
            }
            case "change" -> {
                return changes.take();
            }
            default -> throw new IllegalArgumentException("unknown call");
        }
        return "ok";
    }

    private Kvasir.Option[] options(Map<?, ?> c) {
        var all = new ArrayList<Kvasir.Option>();
        if (c.containsKey("ttl")) all.add(Kvasir.ttl(time(c, "ttl")));
        if (c.get("by") instanceof Long by) all.add(Kvasir.by(by));
        if (c.get("w") instanceof String w) all.add(Kvasir.w(w));
        if (c.get("r") instanceof String r) all.add(Kvasir.r(r));
        if (c.get("if") instanceof String when) {
            all.add(Map.of("absent", Kvasir.ABSENT, "present", Kvasir.PRESENT).getOrDefault(when, Kvasir.ifVersion(when.equals("last") ? version : when)));
        }
        if (c.containsKey("if") && c.get("if").equals("null")) all.add(Kvasir.ifVersion(null));
        return all.toArray(Kvasir.Option[]::new);
    }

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
