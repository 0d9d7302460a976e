package leasehold;

import java.time.Duration;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.Callable;
import org.jspecify.annotations.Nullable;

/**
 * Creates clients.
 *
 * <pre>{@code
 * try (Client locks = Leasehold.connect("sqlite:"); Guard guard = locks.mutex("report").acquire()) {
 *   System.out.println(guard.token());
 * }
 * }</pre>
 */
public final class Leasehold {
  private Leasehold() {}

  /**
   * Returns a client of the engine that a URL names, such as {@code sqlite:}, {@code redis://HOST},
   * {@code jdbc:postgresql://HOST/DATABASE} or {@code config:PATH}. It connects at its first use.
   */
  public static Client connect(String url) {
    return builder(url).connect();
  }

  /** Like {@link #connect(String)}, with a {@linkplain Builder#login login}. */
  public static Client connect(String url, @Nullable String user, @Nullable String password) {
    return builder(url).login(user, password).connect();
  }

  /** Returns a builder for a client with further settings. */
  public static Builder builder(String url) {
    return new Builder(Urls.unwrap(Arguments.text("the URL", url)), Json.of());
  }

  /** Returns the current values of all clients that {@linkplain Builder#metrics record metrics}. */
  public static List<Metric> metrics() {
    NativeLibrary.start();
    return Calls.run(Json.of("op", "metrics")).list(Metric::new);
  }

  /** The settings of a client. */
  public static final class Builder {
    private final String url;
    private Json settings;
    private Json options = Json.of();
    private @Nullable Callable<Login> credentials;
    private @Nullable Boolean finishesOnStop;

    Builder(String url, Json settings) {
      this.url = url;
      this.settings = settings.with("op", "connect", "url", url);
    }

    /**
     * Sets the user and the password, which need no percent-encoding. Null and empty text mean
     * none.
     */
    public Builder login(@Nullable String user, @Nullable String password) {
      return set(
          "url", Urls.withLogin(url, Objects.toString(user, ""), Objects.toString(password, "")));
    }

    /**
     * Sets a callback that supplies short-lived passwords. It runs on a background thread: before
     * the first connection, after the server has refused its result, and for a new connection if
     * that result is older than 30 seconds. If the callback throws, its exception's text appears in
     * leasehold's error.
     */
    public Builder credentials(Callable<Login> callback) {
      credentials = Arguments.required("the callback", callback);
      return set("credentials", true);
    }

    /**
     * Adds an option of the engine, as if the URL had it. The value needs no percent-encoding.
     * {@link #connect} refuses an unknown option, and one that contradicts the URL.
     */
    public Builder option(String name, String value) {
      options =
          options.with(
              Arguments.text("the option's name", name),
              Arguments.text("the option `" + name + "`", value));
      return this;
    }

    /** Sets the TTL of locks that have none of their own. The default is 30 seconds. */
    public Builder ttl(Duration ttl) {
      return set("ttlMs", Arguments.required("the TTL", ttl));
    }

    /** Sets the label that {@link Client#inspect} shows. The default is {@code host:pid}. */
    public Builder owner(String owner) {
      return set("owner", Arguments.text("the owner", owner));
    }

    /**
     * Sets {@link Job#finishesOnStop(boolean)} for all jobs. The default is the environment
     * variable {@code LEASEHOLD_FINISHES_ON_STOP}. If neither is set, a run that returns after an
     * interrupt or a shutdown counts as failed, and logs a warning.
     */
    public Builder finishesOnStop(boolean finishes) {
      finishesOnStop = finishes;
      return this;
    }

    /** Makes the first use fail on an engine that can lose locks. */
    public Builder requireCorrectness() {
      return set("needsCorrectness", true);
    }

    /**
     * Records {@linkplain Leasehold#metrics metrics}. Each group is a pattern of lock names, such
     * as {@code stock/**}, and becomes the label {@code group} of the locks that match it.
     */
    public Builder metrics(Collection<String> groups) {
      return set("metricGroups", Arguments.texts("a group", groups));
    }

    /** Returns where the locks are, as a normalized URL without secrets. It does not connect. */
    public String location() {
      return locate(null).get("location").text();
    }

    /**
     * Returns a warning if {@code LEASEHOLD_ENGINE} or a related variable points to a different
     * location for the locks than this builder's URL. This method is for frameworks that choose a
     * URL by default.
     */
    public Optional<String> conflictWith(Map<String, String> environment) {
      Map<String, String> variables =
          new HashMap<>(Arguments.required("the environment", environment));
      variables.keySet().removeIf(name -> !name.matches("\\w+"));
      return locate(variables).get("warning").optional(Json::text);
    }

    private Json locate(@Nullable Map<String, String> variables) {
      NativeLibrary.start();
      return Calls.run(Json.of("op", "locate", "url", joinedUrl(), "variables", variables));
    }

    private Json joinedUrl() {
      if (settings.has("testEngine")) {
        return settings.get("url");
      }
      return Calls.run(Json.of("op", "joinUrl", "url", settings.get("url"), "options", options));
    }

    /** Checks the settings, and returns a client that connects at its first use. */
    public Client connect() {
      NativeLibrary.start();
      Boolean finishes =
          finishesOnStop != null ? finishesOnStop : flag("LEASEHOLD_FINISHES_ON_STOP");
      return new Client(Calls.run(settings.with("url", joinedUrl())), credentials, finishes);
    }

    private static @Nullable Boolean flag(String variable) {
      String value = Objects.toString(System.getenv(variable), "");
      return switch (value.strip().toLowerCase(Locale.ROOT)) {
        case "" -> null;
        case "1", "true" -> true;
        case "0", "false" -> false;
        default ->
            throw new IllegalArgumentException(
                variable + " is `" + value + "`; use 1, true, 0 or false");
      };
    }

    private Builder set(String key, Object value) {
      settings = settings.with(key, value);
      return this;
    }
  }
}
