package example;

import java.io.IOException;
import java.net.Proxy;
import java.net.URI;
import java.util.List;
import org.junit.jupiter.api.extension.AfterEachCallback;
import org.junit.jupiter.api.extension.BeforeEachCallback;
import org.junit.jupiter.api.extension.ExtensionContext;

/** Starts a cluster for each test. Below `kvorum run` or `explore`, it uses their cluster. */
public final class KvorumCluster implements BeforeEachCallback, AfterEachCallback {
    private final String[] flags;
    private String control = System.getenv().getOrDefault("KVORUM_TEST_CLUSTER", "");
    private String endpoints = System.getenv("KVORUM_TEST_ENDPOINTS");
    private final boolean isAttached = !control.isEmpty();
    private Process process;
    private boolean allowsFaultsWithoutEffect;

    /** Takes further flags of `kvorum test-cluster`, such as "--members=5". */
    public KvorumCluster(String... flags) {
        this.flags = flags;
    }

    /** Returns the client URLs. */
    public String[] endpoints() {
        return endpoints.split(",");
    }

    /** Applies an action, such as "kill leader", and returns its output when it has taken effect. */
    public String apply(String action) throws IOException, InterruptedException {
        Process command = start(true, "--control=" + control, action.split(" +"));
        String output = new String(command.getInputStream().readAllBytes());
        if (command.waitFor() != 0) throw new IOException(action + ": " + output.strip());
        return output;
    }

    /** Lets the current test pass although one of its faults affects nothing. */
    public void allowFaultsWithoutEffect() {
        allowsFaultsWithoutEffect = true;
    }

    @Override
    public void beforeEach(ExtensionContext context) throws IOException {
        allowsFaultsWithoutEffect = false;
        if (isAttached) {
            if (endpoints == null) throw new IOException("unset KVORUM_TEST_CLUSTER, or set KVORUM_TEST_ENDPOINTS too");
            return;
        }
        process = start(false, "--log-level=error", flags);
        String json = process.inputReader().readLine();
        if (json == null) throw new IOException("kvorum test-cluster did not start: see its standard error above");
        control = json.split("\"control\":\"")[1].split("\"")[0];
        endpoints = json.split("\"endpoints\":\\[")[1].split("]")[0].replace("\"", "");
    }

    @Override
    public void afterEach(ExtensionContext context) throws IOException, InterruptedException {
        if (process == null) return;
        try {
            if (!allowsFaultsWithoutEffect && context.getExecutionException().isEmpty()) checkFaults();
        } finally {
            process.destroy();
            process.waitFor();
        }
    }

    private void checkFaults() throws IOException {
        var request = URI.create(control + "/faults-without-effect").toURL().openConnection(Proxy.NO_PROXY);
        request.setDoOutput(true);
        request.getOutputStream().close();
        String answer = new String(request.getInputStream().readAllBytes());
        if (!answer.contains("\"faults\":[]")) throw new AssertionError(answer.strip());
    }

    private static Process start(boolean readsErrors, String first, String... rest) throws IOException {
        var builder = new ProcessBuilder(System.getenv().getOrDefault("KVORUM", "kvorum"), "test-cluster", first);
        builder.command().addAll(List.of(rest));
        try {
            return builder.redirectError(ProcessBuilder.Redirect.INHERIT).redirectErrorStream(readsErrors).start();
        } catch (IOException error) {
            throw new IOException("cannot run kvorum: install it in PATH, or set KVORUM to its path", error);
        }
    }
}
