/**
 * The Spring Boot starter: a {@link leasehold.Client} bean, {@link leasehold.spring.Locked},
 * metrics and a health indicator.
 */
@NullMarked
package leasehold.spring;

import org.jspecify.annotations.NullMarked;
