package leasehold.spring;

import java.lang.reflect.Method;
import java.lang.reflect.RecordComponent;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.function.Function;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import org.jspecify.annotations.Nullable;
import org.springframework.core.DefaultParameterNameDiscoverer;
import org.springframework.core.ResolvableType;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;
import org.springframework.util.StringUtils;

/** A lock's name with fields for a method's arguments. An argument's text is never evaluated. */
final class NameTemplate {
  private static final Pattern PART = Pattern.compile("\\{\\{|}}|\\{([^{}]*)}|[^{}]+|([{}])");

  private static final ClassValue<Boolean> HAS_OWN_TEXT =
      new ClassValue<>() {
        @Override
        protected Boolean computeValue(Class<?> type) {
          return ClassUtils.getMethod(type, "toString", new Class<?>[0]).getDeclaringClass()
              != Object.class;
        }
      };

  final String text;
  final List<Field> fields = new ArrayList<>();
  private final List<Function<@Nullable Object[], String>> parts = new ArrayList<>();
  private final StringBuilder sample = new StringBuilder();

  NameTemplate(String text, Method method, Class<?> beanClass) {
    this.text = text;
    String[] found = new DefaultParameterNameDiscoverer().getParameterNames(method);
    List<String> parameters = found == null ? List.of() : Arrays.asList(found);
    if (Pattern.compile("(^|[\\s+{])#|#[ap]\\d").matcher(text).find()
        || parameters.stream().anyMatch(name -> text.contains("#" + name))) {
      throw invalid("is not evaluated as SpEL; write {0}, {id} or {order.id}");
    }
    for (Matcher part = PART.matcher(text); part.find(); ) {
      if (part.group(2) != null) {
        throw invalid("has an unmatched brace; write a literal brace twice");
      } else if (part.group(1) != null) {
        addField(part.group(1), parameters, method, beanClass);
        sample.append('0');
      } else {
        String literal = part.group().replace("{{", "{").replace("}}", "}");
        parts.add(arguments -> literal);
        sample.append(literal);
      }
    }
  }

  String render(@Nullable Object[] arguments) {
    return parts.stream().map(part -> part.apply(arguments)).collect(Collectors.joining());
  }

  /** Returns the name with 0 in each field, for the checks at start-up. */
  String sample() {
    return sample.toString();
  }

  private void addField(String field, List<String> parameters, Method method, Class<?> beanClass) {
    String[] path = field.split("\\.", -1);
    int index =
        path[0].matches("\\d{1,3}") ? Integer.parseInt(path[0]) : parameters.indexOf(path[0]);
    if (index < 0 || index >= method.getParameterCount()) {
      throw invalid(
          "has the field {"
              + field
              + "}, which is no parameter; use a position from {0}, or one of the names "
              + parameters
              + ", which need javac's -parameters");
    }
    ResolvableType type = ResolvableType.forMethodParameter(method, index, beanClass);
    List<Method> getters = new ArrayList<>();
    for (int i = 1; i < path.length; i++) {
      Method getter = getter(type.toClass(), path[i]);
      getters.add(getter);
      type =
          ResolvableType.forType(
              getter.getGenericReturnType(), type.as(getter.getDeclaringClass()));
    }
    Function<@Nullable Object[], @Nullable Object> read =
        arguments -> {
          Object value = arguments[index];
          for (Method getter : getters) {
            value = value == null ? null : ReflectionUtils.invokeMethod(getter, value);
          }
          return value;
        };
    fields.add(new Field(field, type.toClass(), read));
    parts.add(
        arguments -> {
          Object value = read.apply(arguments);
          if (value == null) {
            throw invalid("needs {" + field + "}, which is null; pass a value");
          }
          if (!isStable(value)) {
            throw invalid(
                "has a "
                    + value.getClass().getSimpleName()
                    + " in {"
                    + field
                    + "}, whose text can differ between JVMs; use a stable value, such as {"
                    + field
                    + ".id}");
          }
          return value.toString();
        });
  }

  private Method getter(Class<?> type, String property) {
    String capitalized = StringUtils.capitalize(property);
    for (String name : List.of("get" + capitalized, "is" + capitalized, property)) {
      Method getter = ClassUtils.getMethodIfAvailable(type, name, new Class<?>[0]);
      getter = getter != null ? getter : ReflectionUtils.findMethod(type, name);
      if (getter != null && getter.getReturnType() != void.class) {
        ReflectionUtils.makeAccessible(getter);
        return getter;
      }
    }
    throw invalid(
        "reads `"
            + property
            + "`, for which "
            + type.getSimpleName()
            + " has no getter; correct it, or add one");
  }

  /** Whether the text depends neither on an identity hash code nor on the order of a hash table. */
  private static boolean isStable(@Nullable Object value) {
    if (value instanceof List<?> items) {
      return items.stream().allMatch(NameTemplate::isStable);
    }
    if (value instanceof Optional<?> optional) {
      return isStable(optional.orElse(null));
    }
    if (value instanceof Record) {
      return Arrays.stream(value.getClass().getRecordComponents())
          .map(RecordComponent::getAccessor)
          .allMatch(
              accessor ->
                  !accessor.trySetAccessible()
                      || isStable(ReflectionUtils.invokeMethod(accessor, value)));
    }
    // A proxy overrides toString, but may forward it to Object's.
    return value == null
        || !(value instanceof Collection || value instanceof Map)
            && HAS_OWN_TEXT.get(value.getClass())
            && (value instanceof CharSequence
                || !value.toString().matches("[\\w.$]*[.$][A-Z]\\w*@[0-9a-f]{1,8}"));
  }

  private IllegalArgumentException invalid(String problem) {
    return new IllegalArgumentException("the name `" + text + "` " + problem);
  }

  record Field(String path, Class<?> type, Function<@Nullable Object[], @Nullable Object> read) {}
}
