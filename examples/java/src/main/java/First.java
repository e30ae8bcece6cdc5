import com.google.protobuf.ByteString;
import holdfast.v1.CacheOuterClass.*;
import holdfast.v1.Types;
import io.grpc.StatusRuntimeException;
import java.util.LinkedHashMap;
import java.util.Map;

/** Every kind of call. Usage: First HOST:PORT,HOST:PORT,... */
public class First {
  public static void main(String[] args) {
    try (Holdfast client = new Holdfast(args[0])) {
      Key mode = Holdfast.key("device/17/mode");

      PutResponse put = client.cache().put(PutRequest.newBuilder().setKey(mode)
          .setPut(Put.newBuilder().setValue(ByteString.copyFromUtf8("eco")).setTtlMs(3_600_000)).build());
      System.out.println("put");

      Map<String, GetRequest.Builder> reads = new LinkedHashMap<>();
      reads.put("linearizable", GetRequest.newBuilder()); // sees every acknowledged write
      reads.put("session", GetRequest.newBuilder() // sees at least that put
          .setGet(Get.newBuilder().setLevel(Types.Level.LEVEL_SESSION)).setToken(put.getHeader().getToken()));
      reads.put("bounded", GetRequest.newBuilder() // at most 2 s old
          .setGet(Get.newBuilder().setLevel(Types.Level.LEVEL_BOUNDED).setBoundMs(2000).setOrLinearizable(true)));
      reads.put("any", GetRequest.newBuilder() // what the node has
          .setGet(Get.newBuilder().setLevel(Types.Level.LEVEL_ANY)));
      reads.forEach((name, read) -> {
        GetResponse got = client.cache().get(read.setKey(mode).build());
        System.out.println(name + " " + (got.getFound() ? got.getItem().getValue().toStringUtf8() : "no such key"));
      });

      PutManyResponse puts = client.cache().putMany(PutManyRequest.newBuilder()
          .addRows(PutRow.newBuilder().setKeyText("device/18/mode").setValueText("on"))
          .addRows(PutRow.newBuilder().setKeyText("device/19/mode").setValueText("off")).build());
      GetManyResponse gets = client.cache().getMany(GetManyRequest.newBuilder()
          .addKeysText("device/18/mode").addKeysText("device/19/mode").build());
      int failed = puts.getFailed() + gets.getFailed(); // each row can fail alone
      System.out.println("many " + gets.getResults(1).getValue().toStringUtf8() + " failed " + failed);

      TxnResponse txn = client.cache().txn(TxnRequest.newBuilder()
          .setTxnText(TxnText.newBuilder()
              .addCompares(CompareText.newBuilder().setKeyText("device/17/mode").setExists(true))
              .addThen(TxnOperationText.newBuilder().setKeyText("device/17/mode").setValueText("max"))
              .addThen(TxnOperationText.newBuilder().setKeyText("device/17/changes")
                  .setIncrement(Increment.newBuilder().setBy(1)))).build());
      System.out.println("txn " + txn.getResult().getSucceeded() + " " + (txn.getResult().getResults(1).getNumber() > 0));

      try {
        client.cache().compareAndSet(CompareAndSetRequest.newBuilder().setKey(mode)
            .setCompareAndSet(CompareAndSet.newBuilder().setRevision(1).setValue(ByteString.copyFromUtf8("off")))
            .build());
      } catch (StatusRuntimeException failure) {
        Types.Error why = Holdfast.why(failure);
        System.out.println("refused " + why.getReason() + " " + why.getOutcome());
      }
    }
  }
}
