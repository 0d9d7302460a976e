package leasehold.spring;

import jakarta.persistence.AttributeNode;
import jakarta.persistence.EntityGraph;
import jakarta.persistence.EntityManager;
import jakarta.persistence.Subgraph;
import jakarta.persistence.criteria.From;
import java.lang.reflect.Field;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.stream.Stream;
import org.hibernate.Session;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.query.CommonQueryContract;
import org.hibernate.query.spi.SqmQuery;
import org.hibernate.query.sqm.tree.select.SqmQueryGroup;
import org.hibernate.query.sqm.tree.select.SqmQueryPart;
import org.hibernate.query.sqm.tree.select.SqmSelectStatement;
import org.jspecify.annotations.Nullable;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/**
 * Shows the results of an entity manager, and of its queries, to a {@link WatchedSession}.
 * Hibernate has no event for a result that the session already has.
 */
final class ResultProxy implements InvocationHandler {
  private static final Set<String> READS =
      Set.of(
          "find",
          "findMultiple",
          "get",
          "getResultList",
          "getResultStream",
          "getSingleResult",
          "getSingleResultOrNull",
          "list",
          "stream",
          "uniqueResult",
          "uniqueResultOptional");

  /** The other methods whose results lead to entities. */
  private static final Set<String> OTHERS =
      Set.of(
          "byId",
          "byMultipleIds",
          "byMultipleNaturalId",
          "byNaturalId",
          "bySimpleNaturalId",
          "getKeyedResultList",
          "getReference",
          "load",
          "merge",
          "scroll");

  private final Object target;
  private final SessionImplementor session;

  /** The attributes in the entity graphs that a query has been given. */
  private final Set<String> graph = new HashSet<>();

  private ResultProxy(Object target, SessionImplementor session) {
    this.target = target;
    this.session = session;
  }

  /**
   * Puts a proxy into the holder, and returns false if it has one. The holder itself must stay,
   * because a running transaction refers to it.
   */
  static boolean install(EntityManagerHolder holder, SessionImplementor session) {
    EntityManager manager = holder.getEntityManager();
    if (Proxy.isProxyClass(manager.getClass())
        && Proxy.getInvocationHandler(manager) instanceof ResultProxy) {
      return false;
    }
    Field field = ReflectionUtils.findField(EntityManagerHolder.class, "entityManager");
    if (field == null || !field.trySetAccessible()) {
      throw new NoSuchFieldError("EntityManagerHolder.entityManager");
    }
    ReflectionUtils.setField(field, holder, wrap(manager, session));
    return true;
  }

  private static Object wrap(Object target, SessionImplementor session) {
    ClassLoader loader = target.getClass().getClassLoader();
    return Proxy.newProxyInstance(
        loader,
        ClassUtils.getAllInterfacesForClass(target.getClass(), loader),
        new ResultProxy(target, session));
  }

  @Override
  public @Nullable Object invoke(Object proxy, Method method, Object @Nullable [] arguments)
      throws Throwable {
    String name = method.getName();
    Object first = arguments == null ? null : arguments[0];
    if (name.equals("equals")) {
      return proxy == first;
    } else if (name.equals("unwrap") && first == null) {
      // Spring Data expects this of every proxy.
      return target;
    } else if (name.equals("unwrap")
        && ((Class<?>) first).isInstance(proxy)
        && (target instanceof CommonQueryContract
            || ((Class<?>) first).isAssignableFrom(Session.class))) {
      return proxy;
    }
    WatchedSession watched = EarlierEntities.find(session);
    if (watched != null && READS.contains(name)) {
      return read(watched, method, arguments);
    } else if (watched != null
        && first != null
        && (name.equals("persist") || name.equals("merge"))) {
      watched.makeRoomFor(first);
    } else if (target instanceof CommonQueryContract
        && (name.equals("setHint") || name.endsWith("Graph"))) {
      addGraphs(arguments, graph);
    }
    Object result = call(method, arguments);
    if (result == target && method.getReturnType().isInterface()) {
      return proxy;
    } else if (watched != null && OTHERS.contains(name)) {
      watched.noteResult(result);
    } else if (watched != null
        && result instanceof CommonQueryContract
        && method.getReturnType().isInterface()) {
      return wrap(result, session);
    }
    return result;
  }

  private @Nullable Object read(
      WatchedSession watched, Method method, Object @Nullable [] arguments) throws Throwable {
    boolean wasQuerying = watched.isQuerying;
    Object result;
    try {
      watched.isQuerying = true;
      result = call(method, arguments);
    } finally {
      watched.isQuerying = wasQuerying;
    }
    Set<String> fetched = new HashSet<>(graph);
    EarlierEntities.guard(
        () -> {
          addGraphs(arguments, fetched);
          if (target instanceof SqmQuery query
              && query.getSqmStatement() instanceof SqmSelectStatement<?> select) {
            addFetches(select.getQueryPart(), fetched);
          }
        });
    if (result instanceof Stream<?> stream) {
      return stream.peek(each -> refresh(each, fetched));
    }
    refresh(result, fetched);
    return result != null && target instanceof EntityManager && watched.isDeleted(result)
        ? null
        : result;
  }

  /** A stream can outlast the lock. */
  private void refresh(@Nullable Object result, Set<String> fetched) {
    WatchedSession watched = EarlierEntities.find(session);
    if (watched != null) {
      EarlierEntities.guard(() -> watched.refresh(result, fetched));
    }
  }

  private @Nullable Object call(Method method, Object @Nullable [] arguments) throws Throwable {
    try {
      return method.invoke(target, arguments);
    } catch (InvocationTargetException e) {
      throw e.getCause();
    }
  }

  private static void addFetches(SqmQueryPart<?> part, Set<String> names) {
    if (part instanceof SqmQueryGroup<?> union) {
      union.getQueryParts().forEach(each -> addFetches(each, names));
    } else {
      part.getFirstQuerySpec().getRoots().forEach(root -> addFetches((From<?, ?>) root, names));
    }
  }

  private static void addFetches(From<?, ?> from, Set<String> names) {
    from.getJoins().forEach(join -> addFetches(join, names));
    for (var fetch : from.getFetches()) {
      names.add(fetch.getAttribute().getName());
      addFetches((From<?, ?>) fetch, names);
    }
  }

  private static void addGraphs(Object @Nullable [] arguments, Set<String> names) {
    for (Object argument : References.objectsIn(arguments)) {
      if (argument instanceof EntityGraph<?> root) {
        addNodes(root.getAttributeNodes(), names);
      }
    }
  }

  private static void addNodes(List<? extends AttributeNode<?>> nodes, Set<String> names) {
    for (AttributeNode<?> node : nodes) {
      names.add(node.getAttributeName());
      for (Subgraph<?> inner : node.getSubgraphs().values()) {
        addNodes(inner.getAttributeNodes(), names);
      }
    }
  }
}
