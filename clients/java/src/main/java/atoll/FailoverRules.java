package atoll;

import atoll.Delivery.Failover;
import atoll.internal.Registry;
import com.google.gson.JsonArray;
import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import com.google.gson.JsonParser;
import io.grpc.MethodDescriptor;
import java.time.Duration;
import java.util.HashSet;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;

/**
 * Knows from the definitions when a write may fail over. A feature with {@code combine} stores one value for each
 * region, so a write that went to another region would replace that region's value. A stream with an {@code event_id}
 * recognizes its events in every region.
 */
final class FailoverRules {
    private static final MethodDescriptor<Registry.GetRequest, Registry.RegistryObject> GET = Gateways.newMethod(
            "RegistryService/Get",
            Registry.GetRequest.getDefaultInstance(),
            Registry.RegistryObject.getDefaultInstance());

    /** A view can get new features, so its definition is read again after this time. */
    private static final Duration LIFETIME = Duration.ofSeconds(30);

    /** Few applications write to more views. Beyond this number, the cache starts anew. */
    private static final int MAX_VIEWS = 10_000;

    private record Entry(Set<String> features, Set<String> combined, boolean hasEventId, long readAt) {
        Failover failoverOf(Set<String> written) {
            if (hasEventId) {
                return Failover.ALWAYS;
            }
            return written.stream().anyMatch(combined::contains) ? Failover.NEVER : Failover.UNTIL_SENT;
        }
    }

    private final String project;
    private final Gateways gateways;
    private final Map<String, Entry> views = new ConcurrentHashMap<>();

    FailoverRules(String project, Gateways gateways) {
        this.project = project;
        this.gateways = gateways;
    }

    /** Finds the rule for a write of these features, and asks a gateway if necessary. */
    CompletableFuture<Failover> find(String view, Set<String> features, Duration timeout) {
        Entry known = views.get(view);
        if (known != null
                && System.nanoTime() - known.readAt < LIFETIME.toNanos()
                && known.features.containsAll(features)) {
            return CompletableFuture.completedFuture(known.failoverOf(features));
        }
        Registry.GetRequest request = Registry.GetRequest.newBuilder()
                .setProject(project)
                .setObject("view")
                .setName(view)
                .setIncludeStreams(true)
                .build();
        return gateways.call(GET, request, timeout, null, response -> {
            Entry entry = parse(response.getDefinition(), features);
            if (views.size() >= MAX_VIEWS) {
                views.clear();
            }
            views.put(view, entry);
            return entry.failoverOf(features);
        });
    }

    private static Entry parse(String definition, Set<String> written) {
        JsonObject view = JsonParser.parseString(definition).getAsJsonObject();
        Set<String> features = new HashSet<>();
        Set<String> combined = new HashSet<>();
        for (JsonElement element : view.has("features") ? view.getAsJsonArray("features") : new JsonArray()) {
            JsonObject feature = element.getAsJsonObject();
            String name = feature.get("name").getAsString();
            features.add(name);
            if (feature.has("combine") && !feature.get("combine").getAsString().equals("latest")) {
                combined.add(name);
            }
        }
        // Any other name is the field of an event, or an earlier name of a feature, which may be a combined one.
        for (String name : written) {
            if (features.add(name) && !combined.isEmpty()) {
                combined.add(name);
            }
        }
        boolean hasEventId = view.has("event_id") && !view.get("event_id").isJsonNull();
        return new Entry(features, combined, hasEventId, System.nanoTime());
    }
}
