package example;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import io.etcd.jetcd.Client;
import io.grpc.Status;
import java.util.concurrent.ExecutionException;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;

class SettingsTest {
    // With etcd's default election timeout, the put arrives before there is a new leader.
    @RegisterExtension
    final KvorumCluster cluster = new KvorumCluster("--member-flags=--election-timeout=1000");

    @Test
    void survivesTheLeaderWithRetries() throws Exception {
        try (Client client = Client.builder().endpoints(cluster.endpoints()).build()) {
            var settings = new Settings(client, 5); // With 1 attempt, this test fails.
            settings.put("color", "red");
            cluster.apply("kill leader");
            settings.put("color", "blue");
            assertEquals("blue", settings.get("color"));
        }
    }

    @Test
    void failsWithoutRetries() throws Exception {
        try (Client client = Client.builder().endpoints(cluster.endpoints()).build()) {
            var settings = new Settings(client, 1);
            settings.put("color", "red");
            cluster.apply("kill leader");
            var error = assertThrows(ExecutionException.class, () -> settings.put("color", "blue"));
            assertEquals(Status.Code.UNAVAILABLE, Status.fromThrowable(error).getCode());
        }
    }
}
