package leasehold.support;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.stream.Stream;

/** Real servers, which the testkit starts at their first use and stops when this JVM ends. */
public final class Servers {
  public static final Path CHECKOUT =
      Stream.iterate(Path.of("").toAbsolutePath(), Path::getParent)
          .filter(path -> Files.exists(path.resolve("Cargo.lock")))
          .findFirst()
          .orElseThrow();
  public static final Path BUILT =
      CHECKOUT.resolve(System.getenv().getOrDefault("CARGO_TARGET_DIR", "target")).resolve("debug");

  private static final Map<String, String> URLS = new HashMap<>();
  private static final List<Process> RUNNING = new ArrayList<>();

  private Servers() {}

  /** The URL of a kind of server, as dev/testkit/examples/server.rs names it. */
  public static synchronized String url(String kind) throws IOException {
    if (!URLS.containsKey(kind)) {
      Process server =
          new ProcessBuilder(
                  System.getProperty("leasehold.server", BUILT + "/examples/server"), kind)
              .start();
      RUNNING.add(server);
      String url = server.inputReader().readLine();
      if (url == null) {
        throw new IOException(new String(server.getErrorStream().readAllBytes(), UTF_8));
      }
      URLS.put(kind, url);
    }
    return URLS.get(kind);
  }

  /** A name that no other test uses. */
  public static String unique() {
    return "t" + UUID.randomUUID().toString().replace("-", "");
  }
}
