/**
 * The Java client of Atoll, a feature store that runs in several regions. Start with {@link atoll.AtollClient}.
 *
 * <p>The package {@code atoll.internal} contains generated messages, which can change in any release.
 */
package atoll;
