import static java.nio.charset.StandardCharsets.UTF_8;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.common.exception.EtcdExceptionFactory;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.watch.WatchResponse;
import io.grpc.Status;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/**
 * Registers a service under a lease with jetcd, updates its entry and watches it, until the process is killed.
 * The arguments are the endpoints' URLs. ci/faults/twins_symptoms.py describes the output.
 */
public final class Registry {
    private static final ByteSequence KEY = ByteSequence.from("services/java", UTF_8);
    private static final long TTL_SECONDS = 5, TIMEOUT_SECONDS = 3, INTERVAL_MS = 400;

    private final Client client;
    private long lease;
    private volatile boolean watching;
    private volatile long version, nextRevision;

    private Registry(Client client) {
        this.client = client;
    }

    public static void main(String[] endpoints) throws InterruptedException {
        var registry = new Registry(Client.builder().endpoints(endpoints).build());
        while (true) {
            registry.watch();
            try {
                registry.register();
                report("jetcd", "ok", "");
            } catch (ExecutionException | TimeoutException error) {
                report("jetcd", "error", describe(error));
            }
            Thread.sleep(INTERVAL_MS);
        }
    }

    private void register() throws InterruptedException, ExecutionException, TimeoutException {
        if (lease == 0) {
            lease = await(client.getLeaseClient().grant(TTL_SECONDS)).getID();
        }
        try {
            await(client.getKVClient().put(KEY, KEY, PutOption.builder().withLeaseId(lease).build()));
        } catch (ExecutionException error) {
            if (Status.fromThrowable(error).getCode() == Status.Code.NOT_FOUND) {
                report("jetcd", "lost lease", "");
                lease = 0;
            }
            throw error;
        }
        await(client.getLeaseClient().keepAliveOnce(lease));
        await(client.getKVClient().get(KEY));
    }

    /** Starts the watch unless it is running. jetcd itself resumes a watch after most errors. */
    private void watch() {
        if (!watching) {
            watching = true;
            var listener = Watch.listener(this::apply, Registry::reportInterruption, () -> watching = false);
            client.getWatchClient().watch(KEY, WatchOption.builder().withRevision(nextRevision).build(), listener);
        }
    }

    /** The kind of an interruption is its code. Its text depends on whether the stream or the connection ended first. */
    private static void reportInterruption(Throwable error) {
        report("jetcd watch", "ended watch", EtcdExceptionFactory.toEtcdException(error).getErrorCode().name());
    }

    private void apply(WatchResponse response) {
        for (var event : response.getEvents()) {
            var entry = event.getKeyValue();
            boolean missed = nextRevision != 0 && entry.getVersion() > version + 1;
            report("jetcd watch", missed ? "missed event" : "ok", "");
            version = entry.getVersion();
            nextRevision = entry.getModRevision() + 1;
        }
    }

    private static <T> T await(CompletableFuture<T> call)
        throws InterruptedException, ExecutionException, TimeoutException {
        return call.get(TIMEOUT_SECONDS, TimeUnit.SECONDS);
    }

    private static String describe(Throwable error) {
        return error.getCause() == null ? error.toString().replace('\n', ' ') : describe(error.getCause());
    }

    private static void report(String activity, String kind, String detail) {
        System.out.println(System.currentTimeMillis() + "\t" + activity + "\t" + kind + "\t" + detail);
    }
}
