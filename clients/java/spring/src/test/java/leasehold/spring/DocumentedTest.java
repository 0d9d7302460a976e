package leasehold.spring;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;

import java.lang.annotation.Retention;
import java.lang.annotation.Target;
import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.lang.reflect.Type;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.stream.Stream;
import leasehold.LeaseholdException;
import org.assertj.core.api.SoftAssertions;
import org.junit.jupiter.api.Test;
import org.springframework.core.ResolvableType;
import org.springframework.core.io.ClassPathResource;

/**
 * The types, methods and properties that the references show. The lists allow additions. Remove an
 * entry only together with an upgrade step in the changelog.
 */
class DocumentedTest {
  @Test
  void everyTypeKeepsItsMembersAndRequiresNoNewOne() throws Exception {
    String list = new ClassPathResource("documented-api.txt").getContentAsString(UTF_8);
    var softly = new SoftAssertions();
    for (String paragraph : list.split("\\R{2}")) {
      List<String> documented = paragraph.lines().map(String::strip).toList();
      String name = documented.get(0);
      List<String> current = outline(Class.forName(name));
      softly.assertThat(current).as(name).containsAll(documented);
      softly
          .assertThat(current)
          .as(name)
          .filteredOn(line -> line.startsWith("required "))
          .isSubsetOf(documented);
    }
    softly.assertAll();
  }

  @Test
  void everyPropertyIsBound() {
    Contexts.TESTING
        .withPropertyValues(
            "leasehold.url=redis://127.0.0.1",
            "leasehold.username=shop",
            "leasehold.password=secret",
            "leasehold.schema=locks",
            "leasehold.ttl=45",
            "leasehold.owner=web-1",
            "leasehold.require-correctness=true",
            "leasehold.join-transaction=true",
            "leasehold.fence=false",
            "leasehold.fence-table=marks",
            "leasehold.metric-groups=stock/**,order/*",
            "leasehold.finishes-on-stop=true")
        .run(
            context ->
                assertThat(values(context.getBean(LeaseholdProperties.class)))
                    .containsExactly(
                        "redis://127.0.0.1",
                        "shop",
                        "secret",
                        "locks",
                        Duration.ofSeconds(45),
                        "web-1",
                        true,
                        true,
                        false,
                        "marks",
                        List.of("stock/**", "order/*"),
                        true));
  }

  @Test
  void theDefaultsAndTheBeansAreUnchanged() {
    Contexts.TESTING.run(
        context -> {
          assertThat(values(context.getBean(LeaseholdProperties.class)))
              .containsExactly(
                  null,
                  null,
                  null,
                  "",
                  null,
                  null,
                  false,
                  false,
                  true,
                  "leasehold_fence",
                  List.of(),
                  null);
          assertThat(context).hasBean("leaseholdClient").hasBean("leaseholdHealthIndicator");
        });
    Contexts.TESTING
        .withPropertyValues("management.health.leasehold.enabled=false")
        .run(context -> assertThat(context).doesNotHaveBean("leaseholdHealthIndicator"));
  }

  private static List<Object> values(LeaseholdProperties bound) {
    return Arrays.asList(
        bound.url(),
        bound.username(),
        bound.password(),
        bound.schema(),
        bound.ttl(),
        bound.owner(),
        bound.requireCorrectness(),
        bound.joinTransaction(),
        bound.fence(),
        bound.fenceTable(),
        bound.metricGroups(),
        bound.finishesOnStop());
  }

  /** One line for each fact that source code or a compiled class can depend on. */
  private static List<String> outline(Class<?> type) throws IllegalAccessException {
    Stream.Builder<String> lines = Stream.builder();
    lines.add(type.getName());
    if (Modifier.isPublic(type.getModifiers())) {
      lines.add(
          type.toGenericString()
              .replace(type.getName(), "")
              .replaceAll("(abstract|final|(non-)?sealed) ", ""));
    }
    for (Class<?> base = type; base != null; base = base.getSuperclass()) {
      if (base.getSuperclass() != null) {
        lines.add("extends " + base.getGenericSuperclass().getTypeName());
        // With its type arguments resolved, a superclass reads the same if a class is put between.
        lines.add("extends " + ResolvableType.forClass(type).as(base.getSuperclass()));
      }
      for (Type implemented : base.getGenericInterfaces()) {
        lines.add("implements " + implemented.getTypeName());
      }
    }
    if (type.isRecord()) {
      lines.add("components " + Arrays.toString(type.getRecordComponents()));
    }
    if (type.isAnnotation()) {
      lines.add("retention " + type.getAnnotation(Retention.class).value());
      Stream.of(type.getAnnotation(Target.class).value())
          .forEach(target -> lines.add("target " + target));
    }
    for (var constructor : type.getConstructors()) {
      lines.add(constructor.toGenericString().replace("public " + type.getName(), "new"));
    }
    for (Field field : type.getFields()) {
      String value = Modifier.isStatic(field.getModifiers()) ? " = " + field.get(null) : "";
      String declaration = field.getGenericType().getTypeName() + " " + field.getName() + value;
      // A switch without a default must name every constant. Kind says that it may grow.
      String label = type == LeaseholdException.Kind.class ? "case " : "required case ";
      lines.add(field.isEnumConstant() ? label + field.getName() : declaration);
    }
    Stream.of(type.getMethods())
        .filter(method -> method.getDeclaringClass().getName().startsWith("leasehold."))
        .map(DocumentedTest::signature)
        .forEach(lines);
    return lines
        .build()
        .map(line -> line.replaceAll("java\\.(lang|time|util)\\.", "").strip())
        .toList();
  }

  /** It omits the declaring class, because a method may move to a superclass. */
  private static String signature(Method method) {
    Class<?> owner = method.getDeclaringClass();
    String signature =
        method
            .toGenericString()
            .replace(owner.getName() + ".", "")
            .replaceAll("\\b(public|abstract|final|synchronized) ", "");
    if (method.getDefaultValue() != null) {
      return signature + " default " + Arrays.deepToString(new Object[] {method.getDefaultValue()});
    }
    return owner.isInterface() && Modifier.isAbstract(method.getModifiers())
        ? "required " + signature
        : signature;
  }
}
