package example;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeoutException;
import java.util.function.Supplier;

/** Stores settings in etcd. It tries each request up to `attempts` times. */
public record Settings(Client client, int attempts) {
    /** A put that has failed may have been applied. To repeat it is safe if the key has one writer. */
    public void put(String key, String value) throws ExecutionException, InterruptedException, TimeoutException {
        retry(() -> client.getKVClient().put(ByteSequence.from(key, UTF_8), ByteSequence.from(value, UTF_8)));
    }

    /** Returns null if the key is missing. */
    public String get(String key) throws ExecutionException, InterruptedException, TimeoutException {
        var found = retry(() -> client.getKVClient().get(ByteSequence.from(key, UTF_8))).getKvs();
        return found.isEmpty() ? null : found.get(0).getValue().toString(UTF_8);
    }

    private <T> T retry(Supplier<CompletableFuture<T>> request)
            throws ExecutionException, InterruptedException, TimeoutException {
        for (int attempt = 1; ; attempt++) {
            try {
                return request.get().get(15, SECONDS);
            } catch (ExecutionException | TimeoutException error) {
                if (attempt >= attempts) throw error;
                Thread.sleep(500);
            }
        }
    }
}
