package leasehold.spring;

import jakarta.persistence.Tuple;
import java.lang.reflect.Field;
import java.lang.reflect.Modifier;
import java.time.temporal.TemporalAmount;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.function.Consumer;
import java.util.function.Predicate;
import org.hibernate.Hibernate;
import org.hibernate.bytecode.enhance.spi.LazyPropertyInitializer;
import org.hibernate.engine.FetchTiming;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.persister.entity.EntityPersister;
import org.hibernate.type.CollectionType;
import org.hibernate.type.ComponentType;
import org.hibernate.type.Type;
import org.jspecify.annotations.Nullable;
import org.springframework.beans.BeanUtils;
import org.springframework.util.ReflectionUtils;

/** Finds the entities to which a value leads. It loads nothing. */
final class References {
  /** Containers can be circular. */
  private static final int DEPTH_MAX = 8;

  private final SessionImplementor session;
  private final Predicate<String> follows;
  private final List<Object> next = new ArrayList<>();

  private References(SessionImplementor session, Predicate<String> follows) {
    this.session = session;
    this.follows = follows;
  }

  static Set<Object> newSet() {
    return Collections.newSetFromMap(new IdentityHashMap<>());
  }

  /** What arguments or results contain, apart from simple values, containers and records. */
  static List<Object> objectsIn(@Nullable Object value) {
    List<Object> found = new ArrayList<>();
    unpack(value, 0, found);
    return found;
  }

  private static void unpack(@Nullable Object value, int depth, List<Object> found) {
    if (value == null
        || BeanUtils.isSimpleProperty(value.getClass())
        || value instanceof TemporalAmount) {
      return;
    }
    Collection<?> parts = depth < DEPTH_MAX ? partsOf(value) : null;
    if (parts == null) {
      found.add(value);
      return;
    }
    try {
      parts.forEach(part -> unpack(part, depth + 1, found));
    } catch (RuntimeException e) {
      // It may wrap a detached lazy collection, or another thread may be changing it.
      found.add(value);
    }
  }

  private static @Nullable Collection<?> partsOf(Object value) {
    // Other collections may be lazy, or have further fields.
    boolean isPlain = value.getClass().getName().startsWith("java.");
    if (isPlain && value instanceof Collection<?> items) {
      return items;
    } else if (isPlain && value instanceof Map<?, ?> map) {
      return List.of(map.keySet(), map.values());
    } else if (value instanceof Optional<?> optional) {
      return optional.stream().toList();
    } else if (value instanceof Object[] items) {
      return Arrays.asList(items);
    } else if (value instanceof Tuple tuple) {
      return Arrays.asList(tuple.toArray());
    } else if (!(value instanceof Record)) {
      return null;
    }
    List<@Nullable Object> parts = new ArrayList<>();
    for (Field field : value.getClass().getDeclaredFields()) {
      if (!field.trySetAccessible()) {
        return null;
      } else if (!Modifier.isStatic(field.getModifiers())) {
        parts.add(ReflectionUtils.getField(field, value));
      }
    }
    return parts;
  }

  /**
   * Returns these entities, and those behind eager references and behind the associations whose
   * names it {@code follows}. Each step's entities go to {@code before}, which may still change
   * their associations.
   */
  static Set<Object> walk(
      SessionImplementor session,
      Collection<Object> roots,
      Predicate<String> follows,
      Consumer<List<Object>> before) {
    var walk = new References(session, follows);
    Set<Object> found = newSet();
    roots.forEach(walk::addEntity);
    while (!walk.next.isEmpty()) {
      List<Object> step = walk.next.stream().filter(found::add).toList();
      walk.next.clear();
      before.accept(step);
      for (Object entity : step) {
        EntityPersister type = session.getEntityPersister(null, entity);
        Object[] values = type.getValues(entity);
        walk.addAll(type.getPropertyNames(), type.getPropertyTypes(), values);
        walk.addEager(type, values);
      }
    }
    return found;
  }

  private void addEntity(Object entity) {
    if (Hibernate.isInitialized(entity)) {
      next.add(Hibernate.unproxy(entity));
    }
  }

  private void addEager(EntityPersister persister, Object[] values) {
    Type[] types = persister.getPropertyTypes();
    for (int i = 0; i < types.length; i++) {
      if (types[i].isEntityType()
          && persister.getAttributeMapping(i).getMappedFetchOptions().getTiming()
              == FetchTiming.IMMEDIATE) {
        add(types[i], values[i]);
      }
    }
  }

  private void addAll(String[] names, Type[] types, Object[] values) {
    for (int i = 0; i < types.length; i++) {
      if (types[i] instanceof ComponentType || follows.test(names[i])) {
        add(types[i], values[i]);
      }
    }
  }

  private void add(Type type, @Nullable Object value) {
    if (value == null || value == LazyPropertyInitializer.UNFETCHED_PROPERTY) {
      return;
    }
    if (type instanceof ComponentType embedded) {
      addAll(
          embedded.getPropertyNames(), embedded.getSubtypes(), embedded.getPropertyValues(value));
    } else if (type instanceof CollectionType collection) {
      if (Hibernate.isInitialized(value)) {
        Type element = collection.getElementType(session.getFactory());
        collection.getElementsIterator(value).forEachRemaining(each -> add(element, each));
      }
    } else if (type.isAssociationType()) {
      addEntity(value);
    }
  }
}
