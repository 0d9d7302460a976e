package leasehold;

import java.util.Map;
import java.util.TreeMap;

/** One series of {@link Leasehold#metrics}. */
public final class Metric {
  private final Json fields;

  Metric(Json fields) {
    this.fields = fields;
  }

  /** Returns its name in Prometheus, such as {@code leasehold_lost_total}. */
  public String name() {
    return fields.get("name").text();
  }

  /** Returns {@code counter}, {@code gauge} or {@code histogram}. */
  public String type() {
    return fields.get("type").text();
  }

  /** Returns what it measures. */
  public String help() {
    return fields.get("help").optional(Json::text).orElse("");
  }

  /** Returns its value; for a histogram, the sum in seconds. */
  public double value() {
    return fields.get("value").real();
  }

  /** Returns a histogram's number of observations. */
  public long count() {
    return fields.get("count").integer();
  }

  /** Returns its labels. */
  public Map<String, String> labels() {
    Map<String, String> labels = new TreeMap<>();
    fields.get("labels").fields().forEach((key, value) -> labels.put((String) key, (String) value));
    return labels;
  }

  /**
   * Returns a histogram's finite upper bounds in rising order, each with the number of observations
   * up to it.
   */
  public Map<Double, Long> buckets() {
    Map<Double, Long> buckets = new TreeMap<>();
    for (Json bucket : fields.get("buckets").list()) {
      buckets.put(bucket.list().get(0).real(), bucket.list().get(1).integer());
    }
    return buckets;
  }

  @Override
  public String toString() {
    return "Metric" + fields.value();
  }
}
