package holdfast.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.google.protobuf.DynamicMessage;
import com.google.protobuf.Message;
import holdfast.v1.CacheOuterClass;
import holdfast.v1.CacheOuterClass.ScanRequest;
import holdfast.v1.CacheOuterClass.WatchRequest;
import holdfast.v1.ChangesOuterClass;
import holdfast.v1.DevicesOuterClass;
import holdfast.v1.GroupsOuterClass;
import holdfast.v1.MirrorsOuterClass;
import holdfast.v1.PlacementGrpc;
import holdfast.v1.RolloutsOuterClass;
import holdfast.v1.TablesOuterClass;
import java.util.List;
import org.junit.jupiter.api.Test;

class NamespaceFillerTest {
    @Test
    void everyRequestOfTheServicesForOneNamespaceGetsIt() {
        var files = List.of(
                CacheOuterClass.getDescriptor(),
                DevicesOuterClass.getDescriptor(),
                ChangesOuterClass.getDescriptor(),
                MirrorsOuterClass.getDescriptor(),
                RolloutsOuterClass.getDescriptor(),
                GroupsOuterClass.getDescriptor(),
                TablesOuterClass.getDescriptor());
        var methods = files.stream()
                .flatMap(file -> file.getServices().stream())
                .flatMap(service -> service.getMethods().stream());
        methods.forEach(method -> {
            Message request = DynamicMessage.getDefaultInstance(method.getInputType());
            if (method.getInputType() == WatchRequest.getDescriptor()) {
                request = WatchRequest.newBuilder()
                        .setStart(CacheOuterClass.WatchStart.getDefaultInstance())
                        .build();
            }
            var filled = NamespaceFiller.filled(request, "lamps");
            assertTrue(filled.toString().contains("namespace: \"lamps\""), method.getFullName());
        });
    }

    @Test
    void aRequestThatNamesANamespaceKeepsIt() {
        var request = ScanRequest.newBuilder().setNamespace("default").build();
        assertSame(request, NamespaceFiller.filled(request, "lamps"));
    }

    @Test
    void theCancellationOfAWatchDoesNotBecomeAStart() {
        var request = WatchRequest.newBuilder()
                .setCancel(CacheOuterClass.WatchCancel.getDefaultInstance())
                .build();
        assertEquals(request, NamespaceFiller.filled(request, "lamps"));
    }

    @Test
    void whereAnAbsentNamespaceMeansAllItStaysAbsent() {
        assertFalse(NamespaceFiller.appliesTo(PlacementGrpc.getGetMapMethod()));
    }
}
