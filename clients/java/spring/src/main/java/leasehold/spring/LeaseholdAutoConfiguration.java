package leasehold.spring;

import java.io.IOException;
import java.lang.System.Logger.Level;
import java.sql.SQLException;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.Optional;
import javax.sql.DataSource;
import leasehold.Client;
import leasehold.Guard;
import leasehold.Leasehold;
import leasehold.LeaseholdException;
import leasehold.TestEngine;
import leasehold.Transactions;
import org.aopalliance.intercept.MethodInterceptor;
import org.springframework.aop.Advisor;
import org.springframework.aop.config.AopConfigUtils;
import org.springframework.aop.support.DefaultPointcutAdvisor;
import org.springframework.aop.support.annotation.AnnotationMatchingPointcut;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.config.BeanDefinition;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.beans.factory.support.BeanDefinitionRegistry;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.boot.sql.init.dependency.DependsOnDatabaseInitialization;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Import;
import org.springframework.context.annotation.ImportBeanDefinitionRegistrar;
import org.springframework.context.annotation.Lazy;
import org.springframework.context.annotation.Role;
import org.springframework.core.Ordered;
import org.springframework.core.env.Environment;
import org.springframework.core.type.AnnotationMetadata;
import org.springframework.transaction.interceptor.BeanFactoryTransactionAttributeSourceAdvisor;

/**
 * Sets up {@link Locked}, and a {@link Client} unless the application has its own. That client uses
 * the first of these that exists: a {@link TestEngine} bean, {@code leasehold.url}, or the data
 * source.
 */
@AutoConfiguration(
    afterName = {
      "org.springframework.boot.autoconfigure.transaction.TransactionAutoConfiguration",
      "org.springframework.boot.transaction.autoconfigure.TransactionAutoConfiguration"
    })
@EnableConfigurationProperties(LeaseholdProperties.class)
@Import({
  LeaseholdAutoConfiguration.Proxies.class,
  Monitoring.Micrometer.class,
  Monitoring.Boot3Health.class,
  Monitoring.Boot4Health.class
})
public final class LeaseholdAutoConfiguration {
  private static final Duration START_TIMEOUT = Duration.ofSeconds(30);
  private static final String REMEDY =
      "Set leasehold.url to an engine that all instances share, such as"
          + " postgres://USER@HOST/DATABASE or redis://HOST; in tests, to `memory:`";

  LeaseholdAutoConfiguration() {}

  /**
   * Creates the client after the database migrations have run, because the client creates tables
   * and Flyway refuses a schema that already has some.
   */
  @Bean(destroyMethod = "")
  @Lazy(false)
  @ConditionalOnMissingBean
  @DependsOnDatabaseInitialization
  Client leaseholdClient(
      LeaseholdProperties properties,
      ObjectProvider<TestEngine> tests,
      ObjectProvider<DataSource> sources,
      LockedMethods methods,
      Environment environment) {
    return methods.closeLast(open(properties, tests, sources, environment));
  }

  private static Client open(
      LeaseholdProperties properties,
      ObjectProvider<TestEngine> tests,
      ObjectProvider<DataSource> sources,
      Environment environment) {
    TestEngine test = tests.getIfAvailable();
    if (test != null) {
      return connect(test.builder(), properties, environment);
    }
    if (properties.url() != null) {
      if (!properties.schema().isEmpty() && !properties.url().startsWith("memory:")) {
        throw new IllegalArgumentException(
            "leasehold.schema applies only to the DataSource; remove it, and name the schema or"
                + " database in leasehold.url");
      }
      Client client =
          connect(
              Leasehold.builder(properties.url())
                  .login(properties.username(), properties.password()),
              properties,
              environment);
      client.ping(START_TIMEOUT);
      return client;
    }
    if (properties.username() != null || properties.password() != null) {
      throw new IllegalArgumentException(
          "leasehold.username and leasehold.password belong to leasehold.url; set that too");
    }
    DataSource source = sources.getIfUnique(() -> DataSourceEngine.single(sources).orElse(null));
    if (source == null) {
      throw new IllegalStateException(
          "There is no single or primary DataSource to hold the locks. " + REMEDY);
    }
    try {
      Leasehold.Builder builder = DataSourceEngine.builder(source, properties.schema());
      Client client = connect(builder, properties, environment);
      Map<String, String> variables = new HashMap<>(System.getenv());
      variables.compute(
          "LEASEHOLD_ENGINE",
          (name, value) -> value != null ? value : environment.getProperty(name));
      builder
          .conflictWith(variables)
          .ifPresent(risk -> Log.warn(risk + "; set leasehold.url to choose"));
      // Test the engine by taking a lock, because unlike a ping that needs the right to write.
      client.mutex("leasehold/start").tryAcquire().ifPresent(Guard::close);
      return client;
    } catch (IllegalArgumentException | LeaseholdException | SQLException | IOException e) {
      throw new IllegalStateException(
          "The DataSource cannot hold the locks: " + e.getMessage() + ". " + REMEDY, e);
    }
  }

  private static Client connect(
      Leasehold.Builder builder, LeaseholdProperties properties, Environment environment) {
    properties.finishesOnStop(environment).ifPresent(builder::finishesOnStop);
    Optional.ofNullable(properties.ttl()).ifPresent(builder::ttl);
    Optional.ofNullable(properties.owner()).ifPresent(builder::owner);
    if (properties.requireCorrectness()) {
      builder.requireCorrectness();
    }
    Client client = builder.metrics(properties.metricGroups()).connect();
    Log.LOGGER.log(Level.INFO, "the locks are in " + builder.location());
    return client;
  }

  @Bean
  @Role(BeanDefinition.ROLE_INFRASTRUCTURE)
  static LockedMethods leaseholdMethods(
      ConfigurableListableBeanFactory beans, Environment environment) {
    Transactions.install(SpringTransactions.INSTANCE);
    var methods = new LockedMethods(beans, environment);
    methods.checks.properties(environment);
    return methods;
  }

  /**
   * Tells running jobs that the context is closing. It runs before the application's listeners,
   * which may make a job return early.
   */
  @Bean
  @Role(BeanDefinition.ROLE_INFRASTRUCTURE)
  static CloseListener leaseholdJobStopper(LockedMethods methods) {
    return methods::onClose;
  }

  /**
   * The advisor that takes the lock. It is ordered directly outside the transaction's advisor, so
   * that by default security checks run before the lock is taken.
   */
  @Bean
  @Role(BeanDefinition.ROLE_INFRASTRUCTURE)
  static Advisor leaseholdLockAdvisor(
      LockedMethods methods,
      ObjectProvider<BeanFactoryTransactionAttributeSourceAdvisor> transactions) {
    int order =
        transactions.stream().mapToInt(Ordered::getOrder).min().orElse(Ordered.LOWEST_PRECEDENCE);
    if (order == Ordered.HIGHEST_PRECEDENCE) {
      throw new IllegalStateException(
          "@Locked must run outside transactions; give @EnableTransactionManagement another order"
              + " than HIGHEST_PRECEDENCE");
    }
    return advisor(new LockInterceptor(methods), order - 1);
  }

  /**
   * The advisor that runs inside the transaction. Of two advisors with the same order, the later
   * bean is the inner one, so this class is configured after Spring Boot's transaction
   * auto-configuration.
   */
  @Bean
  @Role(BeanDefinition.ROLE_INFRASTRUCTURE)
  static Advisor leaseholdCommitAdvisor(LockedMethods methods) {
    return advisor(new CommitInterceptor(methods), Ordered.LOWEST_PRECEDENCE);
  }

  private static Advisor advisor(MethodInterceptor interceptor, int order) {
    var advisor =
        new DefaultPointcutAdvisor(
            new AnnotationMatchingPointcut(null, Locked.class, true), interceptor);
    advisor.setOrder(order);
    return advisor;
  }

  /** Creates proxies even under {@code spring.aop.auto=false}. */
  static final class Proxies implements ImportBeanDefinitionRegistrar {
    @Override
    public void registerBeanDefinitions(
        AnnotationMetadata metadata, BeanDefinitionRegistry registry) {
      AopConfigUtils.registerAutoProxyCreatorIfNecessary(registry);
    }
  }
}
