/** Prints the keys with a prefix and every change. Usage: WatchKeys HOST:PORT,... PREFIX */
public class WatchKeys {
  public static void main(String[] args) throws InterruptedException {
    try (Holdfast client = new Holdfast(args[0])) {
      client.watch("default", args[1], response -> {
        if (response.getStartOver()) System.out.println("start over");
        response.getEventsList().forEach(event -> System.out.println(
            event.getKind() + " " + event.getKey().toStringUtf8() + " " + event.getValue().toStringUtf8()));
      });
    }
  }
}
