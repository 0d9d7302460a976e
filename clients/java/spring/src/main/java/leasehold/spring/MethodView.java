package leasehold.spring;

import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.Set;
import org.hibernate.engine.spi.SessionImplementor;

/**
 * The entities that a running {@link Locked} method can have seen. Its arguments lead to none, so
 * it has only those that the session has given to it, and their associations.
 */
final class MethodView {
  /** Limits the memory that a batch job needs. */
  private static final int ROOTS_MAX = 10_000;

  /** The entities that it may update, because it has got them only after their refresh. */
  final List<Object> excused = new ArrayList<>();

  private final Set<Object> roots = References.newSet();
  private boolean isUnknown;

  void add(Collection<Object> entities) {
    roots.addAll(entities);
    if (isUnknown || roots.size() > ROOTS_MAX) {
      addUnknown();
    }
  }

  /** Notes a result that may lead to any entity. */
  void addUnknown() {
    isUnknown = true;
    roots.clear();
  }

  void addAll(MethodView inner) {
    isUnknown |= inner.isUnknown;
    add(inner.roots);
  }

  /** Returns those of the entities that it cannot have seen. */
  List<Object> findUnseen(SessionImplementor session, List<Object> entities) {
    // They become roots, because a refresh can remove the association that has led to one.
    add(References.walk(session, roots, name -> true, step -> {}));
    return entities.stream().filter(each -> !isUnknown && !roots.contains(each)).toList();
  }
}
