package leasehold;

import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import org.jspecify.annotations.Nullable;

/** Requests for locks that a {@link Transaction} of the calling thread has kept. */
final class Retake {
  private Retake() {}

  /** Serves the request if it needs such a lock, and otherwise returns null. */
  static <E extends Exception> Request.@Nullable Reply attempt(
      Request request, List<Transaction> active, boolean hasHolder, Work<Json, Json, E> send)
      throws E {
    List<Transaction> open = ThreadTransactions.current().open;
    if (open.isEmpty() || request.kind().equals("permits")) {
      return null;
    }
    if (request.kind().equals("pool")) {
      return anyMember(request, active, send);
    }
    Map<String, Hold> holds = new HashMap<>();
    for (String name : request.names()) {
      for (Transaction transaction : open) {
        Guard kept = transaction.kept(request.client(), name);
        if (kept == null || !kept.isClosed()) {
          continue;
        }
        boolean isOwn = active.contains(transaction);
        if (isOwn && request.isJob()) {
          return repeatJob(request, active, kept, send);
        }
        if (hasHolder || kept.hold(name).isInUse()) {
          continue;
        }
        if (!isOwn) {
          return refuse(request, name);
        }
        if (kept.outlasts(request)) {
          return busy(request, "the lock `" + name + "` is still in its minimum hold");
        }
        holds.put(name, kept.hold(name));
      }
    }
    return holds.isEmpty() ? null : combine(request, active, holds, send);
  }

  /**
   * Re-enters the holds that cover some of the request's names, and acquires the other names. The
   * native library re-enters only one hold at a time, so the guard gets a handle for each.
   */
  static <E extends Exception> Request.Reply combine(
      Request request, List<Transaction> active, Map<String, Hold> holds, Work<Json, Json, E> send)
      throws E {
    Map<Hold, List<String>> parts = new LinkedHashMap<>();
    List<String> missing = new ArrayList<>();
    for (String name : request.names()) {
      Hold hold = holds.get(name);
      (hold == null ? missing : parts.computeIfAbsent(hold, key -> new ArrayList<>())).add(name);
    }
    Hold main = parts.keySet().iterator().next();
    List<Json> results = new ArrayList<>();
    boolean isComplete = false;
    try {
      // The missing locks come first, so that a kept one can be given up during the wait.
      if (!missing.isEmpty()) {
        long owner = ThreadHolds.newOwner();
        results.add(send.apply(request.with("names", missing).message(owner)));
        main = new Hold(owner, active);
      }
      for (Map.Entry<Hold, List<String>> part : parts.entrySet()) {
        if (!results.isEmpty() && !results.get(results.size() - 1).has("hold")) {
          break;
        }
        Request again = request.with("names", part.getValue(), "reentrant", true);
        results.add(send.apply(again.message(part.getKey().owner)));
      }
      Json last = results.get(results.size() - 1);
      if (!last.has("hold")) {
        return new Request.Reply(request, last);
      }
      Map<String, Object> grants = new HashMap<>();
      for (Json result : results) {
        result
            .get("grants")
            .list()
            .forEach(each -> grants.put(each.get("name").text(), each.value()));
      }
      Json merged =
          results
              .get(0)
              .with("grants", request.names().stream().distinct().map(grants::get).toList())
              .with("handles", results.stream().map(each -> each.get("hold").integer()).toList());
      isComplete = true;
      return new Request.Reply(request, merged, main, holds, active);
    } finally {
      if (!isComplete) {
        results.forEach(Calls::undo);
      }
    }
  }

  /** Re-enters a kept member of the pool that is not in use, or else returns null. */
  private static <E extends Exception> Request.@Nullable Reply anyMember(
      Request request, List<Transaction> active, Work<Json, Json, E> send) throws E {
    for (String member : request.spec().get("members").list(Json::text)) {
      String name = request.names().get(0) + "/" + member;
      for (Transaction transaction : active) {
        Guard kept = transaction.kept(request.client(), name);
        if (kept != null && !kept.hold(name).isInUse() && !kept.outlasts(request)) {
          Request mutex =
              request.with(
                  "kind", "mutex", "names", List.of(name), "members", null, "reentrant", true);
          Json result = send.apply(mutex.message(kept.hold(name).owner)).with("member", member);
          return new Request.Reply(request, result, kept.hold(name), Map.of(), active);
        }
      }
    }
    return null;
  }

  /** Asks the engine whether the call is for the occurrence that the transaction has run. */
  private static <E extends Exception> Request.Reply repeatJob(
      Request request, List<Transaction> active, Guard kept, Work<Json, Json, E> send) throws E {
    long owner = ThreadHolds.newOwner();
    Json result = send.apply(request.timeout(Duration.ZERO).with("skips", null).message(owner));
    String occurrence = result.get("occurrence").optional(Json::text).orElse("busy");
    if (result.has("hold") || !occurrence.matches("busy|unfinished")) {
      return new Request.Reply(request, result, new Hold(owner, active), Map.of(), active);
    }
    if (occurrence.equals("unfinished") && !kept.isFailed()) {
      return new Request.Reply(request, result.with("occurrence", "done"));
    }
    throw new IllegalStateException(
        "the job `"
            + request.names().get(0)
            + "` cannot start, because this transaction keeps its lock for earlier work, whose end"
            + " is recorded with the commit; use one transaction for each run, put the key into"
            + " the job's name, or use endsWithBlock() if the job does not write in the"
            + " transaction");
  }

  private static Request.Reply refuse(Request request, String name) {
    String problem =
        "a suspended transaction of this thread keeps the lock `"
            + name
            + "` until it ends; do this work in that transaction or after it, or take the lock"
            + " there with endsWithBlock() if it does not protect that transaction's data";
    if (!request.spec().has("timeoutMs")) {
      throw new IllegalStateException("deadlock: " + problem);
    }
    return busy(request, problem);
  }

  private static Request.Reply busy(Request request, String message) {
    return new Request.Reply(request, Json.of("message", message));
  }
}
