package leasehold.spring;

import jakarta.persistence.EntityManager;
import jakarta.persistence.Tuple;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.hibernate.JDBCException;
import org.hibernate.Session;
import org.hibernate.SessionBuilder;
import org.hibernate.SessionFactory;
import org.hibernate.dialect.MySQLDialect;
import org.hibernate.dialect.PostgreSQLDialect;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.exception.SQLGrammarException;
import org.hibernate.jdbc.ReturningWork;
import org.hibernate.persister.entity.EntityPersister;
import org.hibernate.resource.jdbc.spi.StatementInspector;
import org.hibernate.type.BasicType;
import org.hibernate.type.ComponentType;
import org.hibernate.type.ManyToOneType;
import org.jspecify.annotations.Nullable;
import org.springframework.core.NestedExceptionUtils;

/**
 * Reads the rows of a session's entities. It uses the session's connection, but another session, so
 * that it flushes nothing, loads no entity, and asks no cache. It throws {@code
 * UnsupportedOperationException} if Hibernate cannot run the query for a mapping, or at this
 * moment.
 */
final class Rows {
  private static final int IDS_MAX = 500;

  /** The queries for a refresh that the database has accepted. */
  private static final Set<String> ACCEPTED = ConcurrentHashMap.newKeySet();

  final SessionImplementor session;
  private final Map<EntityPersister, List<Column>> columns = new IdentityHashMap<>();

  Rows(SessionImplementor session) {
    this.session = session;
  }

  List<Column> columns(EntityPersister persister) {
    return columns.computeIfAbsent(persister, Rows::findColumns);
  }

  private static List<Column> findColumns(EntityPersister persister) {
    List<Column> found = new ArrayList<>();
    String[] names = persister.getPropertyNames();
    for (int i = 0; i < names.length; i++) {
      // Hibernate adds such properties for the keys of collections.
      if (!names[i].startsWith("_") || persister.getPropertyUpdateability()[i]) {
        add(found, new Column(persister, null, i, names[i], persister.getPropertyTypes()[i]));
      }
    }
    return found;
  }

  private static void add(List<Column> found, Column column) {
    if (column.type() instanceof ComponentType embedded) {
      for (int i = 0; i < embedded.getSubtypes().length; i++) {
        String path = column.path() + "." + embedded.getPropertyNames()[i];
        add(found, new Column(column.persister(), column, i, path, embedded.getSubtypes()[i]));
      }
    } else if (column.type() instanceof BasicType || column.type() instanceof ManyToOneType) {
      found.add(column);
    }
  }

  /**
   * Returns null if there is no row, or if a foreign key needs a join that finds none. With {@code
   * isLatest}, it also sees past MySQL's snapshot, for which it must lock the row.
   */
  Object @Nullable [] read(
      EntityPersister persister, Object entity, List<Column> wanted, boolean isLatest) {
    List<Tuple> rows =
        hasBasicId(persister)
            ? select(
                persister,
                "1",
                wanted,
                "id(e) = :key",
                persister.getIdentifier(entity, session),
                isLatest)
            : select(persister, "1", wanted, "e = :key", entity, isLatest);
    return rows.isEmpty() ? null : values(rows.get(0));
  }

  static boolean hasBasicId(EntityPersister persister) {
    return persister.getIdentifierType() instanceof BasicType;
  }

  /** Returns rows by their ids, which must be basic values. */
  Map<Object, Object[]> readAll(EntityPersister persister, List<Object> ids, List<Column> wanted) {
    Map<Object, Object[]> rows = new HashMap<>();
    for (int i = 0; i < ids.size(); i += IDS_MAX) {
      List<Object> part = ids.subList(i, Math.min(i + IDS_MAX, ids.size()));
      for (Tuple row : select(persister, "id(e)", wanted, "id(e) in :key", part, false)) {
        rows.put(row.get(0), values(row));
      }
    }
    return rows;
  }

  private static Object[] values(Tuple row) {
    Object[] all = row.toArray();
    return Arrays.copyOfRange(all, 1, all.length);
  }

  private List<Tuple> select(
      EntityPersister persister,
      String first,
      List<Column> wanted,
      String condition,
      Object key,
      boolean isLatest) {
    String query = selectFrom(persister, first, wanted) + " where " + condition;
    SessionFactory factory = session.getSessionFactory();
    SessionBuilder builder =
        factory.withOptions().tenantIdentifier(session.getTenantIdentifierValue());
    if (isLatest && session.getJdbcServices().getDialect() instanceof MySQLDialect) {
      StatementInspector locking = sql -> sql + " for update";
      builder.statementInspector(locking);
    }
    ReturningWork<List<Tuple>> work =
        connection -> {
          try (Session reader = builder.connection(connection).openSession()) {
            // A filter that is on by default would hide a row that exists. The tenant's stays.
            factory.getDefinedFilterNames().stream()
                .filter(name -> !name.startsWith("_"))
                .forEach(reader::disableFilter);
            EntityManager jpa = reader;
            return jpa.createQuery(query, Tuple.class).setParameter("key", key).getResultList();
          } catch (RuntimeException e) {
            Throwable cause = NestedExceptionUtils.getMostSpecificCause(e);
            boolean isFromDatabase = cause instanceof SQLException || e instanceof JDBCException;
            // MySQL's driver sends no query while the application reads a streamed result.
            boolean isUnsent = String.valueOf(cause.getMessage()).startsWith("Streaming result");
            throw isFromDatabase && !isUnsent ? e : new UnsupportedOperationException(e);
          }
        };
    return session.doReturningWork(
        isLatest || ACCEPTED.contains(query) ? work : connection -> probe(connection, query, work));
  }

  /** An entity that only native queries fill may lack its table or a column. */
  private List<Tuple> probe(Connection connection, String query, ReturningWork<List<Tuple>> work)
      throws SQLException {
    boolean abortsOnError =
        session.getJdbcServices().getDialect() instanceof PostgreSQLDialect
            && !connection.getAutoCommit();
    // The connection of an XA transaction refuses JDBC's methods for savepoints.
    try (Statement statement = connection.createStatement()) {
      if (abortsOnError) {
        statement.execute("SAVEPOINT leasehold_probe");
      }
      try {
        List<Tuple> rows = work.execute(connection);
        if (abortsOnError) {
          statement.execute("RELEASE leasehold_probe");
        }
        ACCEPTED.add(query);
        return rows;
      } catch (SQLGrammarException | UnsupportedOperationException e) {
        if (abortsOnError) {
          statement.execute("ROLLBACK TO leasehold_probe; RELEASE leasehold_probe");
        }
        throw new UnsupportedOperationException(e.getMessage(), e);
      }
    }
  }

  private static String selectFrom(EntityPersister persister, String first, List<Column> wanted) {
    var select = new StringBuilder("select " + first);
    var from = new StringBuilder(" from " + persister.getEntityName() + " e");
    for (Column column : wanted) {
      String path = "e." + column.path();
      if (column.type() instanceof ManyToOneType other
          && !hasBasicId(other.getAssociatedEntityPersister(persister.getFactory()))) {
        // Hibernate cannot select every composite key without a join.
        String alias = "j" + wanted.indexOf(column);
        from.append(" left join " + path + " " + alias);
        path = alias;
      }
      select.append(", " + (column.type().isEntityType() ? "id(" + path + ")" : path));
    }
    return select.append(from).toString();
  }
}
