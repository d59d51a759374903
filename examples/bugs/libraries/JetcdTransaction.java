import static java.nio.charset.StandardCharsets.UTF_8;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.KV;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.PutOption;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/**
 * Bug of jetcd 0.8.2: it repeats a transaction whose response was lost, and reports that its comparison failed.
 *
 * <p>Invariant: the only attempt to create a key does not find that the key exists.
 */
public final class JetcdTransaction {
    private static final long PAUSE_MILLISECONDS = 150;
    /** How long to wait for a last answer after the work. */
    private static final long PATIENCE_SECONDS = 45;

    private JetcdTransaction() {}

    public static void main(String[] arguments) throws InterruptedException {
        Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            System.exit(2);
        });
        String endpoints = System.getenv().getOrDefault("ETCDCTL_ENDPOINTS", "");
        if (endpoints.isEmpty() || !String.join(" ", arguments).matches("(--seconds \\d+)?")) {
            exit(2, "usage: ETCDCTL_ENDPOINTS=URL,... java JetcdTransaction [--seconds N]");
        }
        long seconds = arguments.length == 0 ? 35 : Long.parseLong(arguments[1]);
        KV etcd = Client.builder().endpoints(endpoints.split(",")).build().getKVClient();

        long start = System.nanoTime();
        int checks = 0;
        for (int order = 1; secondsSince(start) < seconds + PATIENCE_SECONDS; order++) {
            try {
                if (!create(etcd, "orders/" + order)) {
                    exit(1, "violated: the only attempt to create orders/" + order + " says that it exists");
                }
                checks++;
                if (secondsSince(start) >= seconds) {
                    exit(0, "ok: " + checks + " checks");
                }
            } catch (ExecutionException | TimeoutException error) {
                // An honest answer: the key may exist or not. It is not used again.
            }
            Thread.sleep(PAUSE_MILLISECONDS);
        }
        exit(2, "etcd has not answered in the end");
    }

    /** Returns false if the key exists already. */
    private static boolean create(KV etcd, String name)
            throws ExecutionException, InterruptedException, TimeoutException {
        ByteSequence key = ByteSequence.from(name, UTF_8);
        return etcd.txn()
                .If(new Cmp(key, Cmp.Op.EQUAL, CmpTarget.version(0)))
                .Then(Op.put(key, ByteSequence.from("new", UTF_8), PutOption.DEFAULT))
                .commit()
                .get(10, TimeUnit.SECONDS)
                .isSucceeded();
    }

    private static long secondsSince(long start) {
        return TimeUnit.NANOSECONDS.toSeconds(System.nanoTime() - start);
    }

    private static void exit(int code, String message) {
        (code == 0 ? System.out : System.err).println(message);
        System.exit(code);
    }
}
