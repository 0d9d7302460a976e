package leasehold.support;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;

import java.io.BufferedReader;
import java.io.IOException;
import java.nio.file.Path;
import java.util.List;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/** A process that is killed at the end of its block. */
public record Child(Process process) implements AutoCloseable {
  public static final Path JAVA = Path.of(System.getProperty("java.home"), "bin", "java");

  public static Child start(Object... command) throws IOException {
    return new Child(
        new ProcessBuilder(
                Stream.of(command)
                    .flatMap(
                        word -> word instanceof List<?> words ? words.stream() : Stream.of(word))
                    .map(Object::toString)
                    .toList())
            .redirectErrorStream(true)
            .start());
  }

  /** The options of a JVM like this one. */
  public static List<String> options() {
    return List.of(
        "-cp",
        System.getProperty("java.class.path"),
        "-Dleasehold.library=" + System.getProperty("leasehold.library"));
  }

  public static Child java(Object... arguments) throws IOException {
    return start(
        JAVA, "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", options(), List.of(arguments));
  }

  public static Child javaWith(String variable, Object... arguments) throws IOException {
    return start("env", variable, JAVA, "-XX:TieredStopAtLevel=1", options(), List.of(arguments));
  }

  /** Reads up to a line with this text, and returns the rest of that line. */
  public String after(String text) throws IOException {
    StringBuilder skipped = new StringBuilder();
    BufferedReader reader = process.inputReader(UTF_8);
    for (String line = reader.readLine(); line != null; line = reader.readLine()) {
      if (line.contains(text)) {
        return line.substring(line.indexOf(text) + text.length());
      }
      skipped.append(line).append('\n');
    }
    throw new AssertionError("the process did not print `" + text + "`, but:\n" + skipped);
  }

  public void send(String line) throws IOException {
    process.outputWriter(UTF_8).append(line).append('\n').flush();
  }

  public void signal(String name) throws Exception {
    start("sh", "-c", "kill -" + name + " " + process.pid()).finish(0);
  }

  /** Closes its input, and returns the rest of its output. */
  public String finish(int status) throws Exception {
    process.getOutputStream().close();
    String output = process.inputReader(UTF_8).lines().collect(Collectors.joining("\n"));
    assertThat(process.waitFor()).as(output).isEqualTo(status);
    return output;
  }

  @Override
  public void close() {
    process.destroyForcibly().onExit().join();
  }
}
