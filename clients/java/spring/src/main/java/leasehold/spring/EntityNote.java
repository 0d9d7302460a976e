package leasehold.spring;

import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;
import java.util.stream.IntStream;
import org.jspecify.annotations.Nullable;

/** What is known about the changes of an entity from before a lock. */
final class EntityNote {
  /** The columns that a refresh has changed, so the application may have read older values. */
  final Set<Column> refreshed = new LinkedHashSet<>();

  /** Whether the application cannot have read those values. */
  boolean isExcused;

  /** Whether the block has asked for it, and has got it unrefreshed because of its changes. */
  boolean isRequested;

  private final List<Column> columns;

  /** Its values when the lock was taken, if it had pending changes then. */
  private Object @Nullable [] atLock;

  private Object @Nullable [] atFlush;

  EntityNote(List<Column> columns) {
    this.columns = columns;
  }

  void noteLock(Object[] state) {
    atLock = copy(state);
  }

  void noteFlush(Object[] state) {
    atFlush = copy(state);
  }

  /** Disregards the columns that callbacks such as {@code @PreUpdate} have set during a flush. */
  void noteCallbacks(Object[] state) {
    Object[] now = copy(state);
    for (int i = 0; atFlush != null && i < now.length; i++) {
      if (columns.get(i).differs(atFlush[i], now[i])) {
        refreshed.remove(columns.get(i));
        if (atLock != null) {
          atLock[i] = now[i];
        }
      }
    }
    atFlush = null;
  }

  /** Whether all changes in this state were made before the lock. */
  boolean isAsAtLock(Object[] state) {
    Object[] then = atLock;
    return then != null
        && IntStream.range(0, then.length)
            .noneMatch(i -> columns.get(i).differs(then[i], columns.get(i).valueIn(state)));
  }

  /** The modified columns whose new values may come from a read before the refresh. */
  List<String> findDoubtful(Object[] loaded, Object[] state) {
    return refreshed.stream()
        .filter(column -> !isExcused && column.isModified(loaded, state))
        .map(Column::path)
        .toList();
  }

  private Object[] copy(Object[] state) {
    return columns.stream()
        .map(each -> each.type().deepCopy(each.valueIn(state), each.persister().getFactory()))
        .toArray();
  }
}
