/**
 * Distributed locks with leases and fencing tokens. Start with {@link leasehold.Leasehold#connect}.
 *
 * <p>Threads can share every object but a builder. A bad argument, including null, throws {@link
 * java.lang.IllegalArgumentException}. A failure of the engine throws {@link
 * leasehold.LeaseholdException}.
 */
@NullMarked
package leasehold;

import org.jspecify.annotations.NullMarked;
