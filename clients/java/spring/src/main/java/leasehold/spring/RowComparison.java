package leasehold.spring;

import java.util.ArrayList;
import java.util.List;
import org.hibernate.annotations.DynamicUpdate;
import org.hibernate.event.spi.PreUpdateEvent;
import org.hibernate.persister.entity.EntityPersister;

/** Compares the state with which an entity was loaded to its row, before an update. */
final class RowComparison {
  private RowComparison() {}

  static boolean writesAllColumns(EntityPersister persister) {
    return !persister.getMappedClass().isAnnotationPresent(DynamicUpdate.class);
  }

  /**
   * The columns that the update would write, although the row has another value by now. Those that
   * the application has modified count only with {@code withModified}.
   */
  static List<String> findOverwritten(Rows rows, PreUpdateEvent update, boolean withModified) {
    EntityPersister persister = update.getPersister();
    Object[] loaded = update.getOldState();
    Object[] state = update.getState();
    boolean writesAll = writesAllColumns(persister);
    List<Column> written = new ArrayList<>();
    for (Column column : rows.columns(persister)) {
      int i = column.property();
      if (column.isWritten(loaded)
          && (withModified || !column.isModified(loaded, state))
          && (writesAll
              || persister.getPropertyTypes()[i].isDirty(loaded[i], state[i], rows.session))) {
        written.add(column);
      }
    }
    List<String> changed = new ArrayList<>();
    Object[] row =
        written.isEmpty() ? null : rows.read(persister, update.getEntity(), written, true);
    Object[] again = null;
    // Hibernate reports a deleted row itself.
    for (int i = 0; row != null && i < row.length; i++) {
      Column column = written.get(i);
      if (column.hasChanged(column.valueIn(loaded), row[i])) {
        // A type without equals() differs from everything, which a second copy of the row reveals.
        again = again == null ? rows.read(persister, update.getEntity(), written, true) : again;
        if (again != null && !column.differs(row[i], again[i])) {
          changed.add(column.path());
        }
      }
    }
    return changed;
  }
}
