package holdfast.client;

import static java.lang.System.Logger.Level.WARNING;

import com.google.protobuf.ByteString;
import holdfast.v1.CacheOuterClass.Get;
import holdfast.v1.DevicesGrpc;
import holdfast.v1.DevicesOuterClass.DeviceDocument;
import holdfast.v1.DevicesOuterClass.DeviceDoubt;
import holdfast.v1.DevicesOuterClass.DeviceSelection;
import holdfast.v1.DevicesOuterClass.DevicesCountRequest;
import holdfast.v1.DevicesOuterClass.DevicesFindRequest;
import holdfast.v1.DevicesOuterClass.DevicesFindResponse;
import io.grpc.MethodDescriptor;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.function.UnaryOperator;
import java.util.stream.Stream;

/** One list or count of devices, page by page. */
final class DeviceSearch {
    private static final int PAGE_DEVICES = 1000;
    private static final int GROUPS_MAX = 1000;
    private static final Comparator<Devices.Group> LARGEST_FIRST = Comparator.comparingLong(Devices.Group::count)
            .reversed()
            .thenComparing(group -> group.values().toString());

    private record Doubt(String about, DeviceDoubt.Kind kind) {}

    private final String namespace;
    private final DeviceSelection selection;
    private final RangeCalls.Pages pages;
    private final Map<Doubt, Long> doubts = new HashMap<>();
    private boolean hasFound;

    DeviceSearch(Caller caller, DeviceFilter filter) {
        namespace = caller.pipeline().namespace;
        selection = filter.selection;
        pages = new RangeCalls.Pages(caller);
    }

    Stream<DeviceDocument> documents() {
        UnaryOperator<DevicesFindResponse> next = page -> page.getNext().isEmpty() ? null : find(page.getNext());
        return Stream.iterate(find(ByteString.EMPTY), Objects::nonNull, next)
                .flatMap(page -> page.getDocumentsList().stream());
    }

    Devices.Counts count(List<String> by) {
        var request = DevicesCountRequest.newBuilder().setNamespace(namespace).setSelection(selection);
        request.addAllBy(by).setPaged(true);
        var counts = new HashMap<List<String>, Long>();
        long total = 0;
        do {
            var page = pages.call(new Page<>("count_devices", DevicesGrpc.getCountMethod(), request.build()));
            total += page.getTotal();
            for (var group : page.getGroupsList()) {
                counts.merge(List.copyOf(group.getValuesList()), group.getCount(), Long::sum);
            }
            if (counts.size() > GROUPS_MAX) {
                var message = "the paths have more than 1000 different values: select fewer devices, or list them";
                throw new HoldfastException(Failures.invalid("by", message));
            }
            note(page.getTotal() > 0, page.getDoubtsList(), page.getNext());
            request.setPage(page.getNext());
        } while (!request.getPage().isEmpty());
        var groups = counts.entrySet().stream().map(group -> new Devices.Group(group.getKey(), group.getValue()));
        return new Devices.Counts(total, groups.sorted(LARGEST_FIRST).toList());
    }

    private DevicesFindResponse find(ByteString from) {
        var request = DevicesFindRequest.newBuilder().setNamespace(namespace).setSelection(selection);
        request.setLimit(PAGE_DEVICES).setPage(from);
        var page = pages.call(new Page<>("list_devices", DevicesGrpc.getFindMethod(), request.build()));
        note(page.getDocumentsCount() > 0, page.getDoubtsList(), page.getNext());
        return page;
    }

    /** After the last page it logs the doubts. A missing field is one only if nothing has matched. */
    private void note(boolean hasMatches, List<DeviceDoubt> ofPage, ByteString next) {
        hasFound |= hasMatches;
        ofPage.forEach(
                doubt -> doubts.merge(new Doubt(doubt.getAbout(), doubt.getKind()), doubt.getCount(), Long::sum));
        if (!next.isEmpty()) return;
        doubts.forEach((doubt, count) -> {
            if (hasFound && doubt.kind == DeviceDoubt.Kind.KIND_MISSING) return;
            var path = doubt.about.split("[=!<>~ ]", 2)[0]; // The rest is a value.
            var message = "The condition on \"%s\" has no clear answer for %d devices: %s";
            Log.LOGGER.log(WARNING, message.formatted(path, count, doubt.kind));
        });
    }

    private static final class Page<Q, R> extends UnaryCall<R> {
        private final String name;
        private final MethodDescriptor<Q, R> method;
        private final Q request;

        Page(String name, MethodDescriptor<Q, R> method, Q request) {
            super(ByteString.EMPTY);
            this.name = name;
            this.method = method;
            this.request = request;
        }

        @Override
        String name() {
            return name;
        }

        @Override
        Get freshness() {
            return Options.LINEARIZABLE.get();
        }

        @Override
        void send(UnaryAttempt attempt) {
            attempt.start(method, request, response -> {
                attempt.markUnproven(); // The response has no token.
                result = response;
                attempt.succeed();
            });
        }
    }
}
