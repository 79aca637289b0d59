package atoll;

import atoll.internal.Wire;
import java.time.Instant;
import java.util.List;
import java.util.Optional;
import java.util.UUID;

/**
 * Says when erased data is gone. A receipt contains no keys, so you can keep it.
 *
 * @param requestId the id of the erasure
 * @param keys the number of different keys
 * @param views the number of views in which the keys were erased
 * @param isArchived whether the history has a copy of the erasure, so that it survives the restore of an older backup
 * @param regions what each region promises
 * @param entitiesNotErased other entities with the same join keys, whose rows stay
 * @param viewsAwaitingBuild views of streams that serve erased values until their next build
 */
public record ErasureReceipt(
        UUID requestId,
        long keys,
        int views,
        boolean isArchived,
        List<Region> regions,
        List<String> entitiesNotErased,
        List<String> viewsAwaitingBuild) {

    /**
     * What one region promises. A time is empty if the region has not confirmed the erasure, or has no such place.
     *
     * @param name the name of the region
     * @param unreadableSince since when the rows cannot be read
     * @param erasedFromDisksBy when no file of the region's nodes contains a value of the rows any longer
     * @param erasedFromTopicsBy the same for the topics of the region's Kafka broker
     * @param erasedFromHistoryBy the same for the files of the region's history
     */
    public record Region(
            String name,
            Optional<Instant> unreadableSince,
            Optional<Instant> erasedFromDisksBy,
            Optional<Instant> erasedFromTopicsBy,
            Optional<Instant> erasedFromHistoryBy) {}

    /** Reads a receipt, and throws if a region has not confirmed the erasure. */
    static ErasureReceipt from(Wire.EraseResponse response) {
        ErasureReceipt receipt = new ErasureReceipt(
                RequestIds.decode(response.getRequestId()),
                response.getKeys(),
                response.getViews(),
                response.getIsArchived(),
                response.getRegionsList().stream().map(ErasureReceipt::readRegion).toList(),
                List.copyOf(response.getEntitiesNotErasedList()),
                List.copyOf(response.getViewsAwaitingBuildList()));
        for (Region region : receipt.regions) {
            if (region.unreadableSince.isEmpty()) {
                throw new AtollException.ErasureNotConfirmed(region.name, receipt);
            }
        }
        return receipt;
    }

    private static Region readRegion(Wire.ErasedRegion region) {
        return new Region(
                region.getRegion(),
                readTime(region.hasUnreadableAtUs(), region.getUnreadableAtUs()),
                readTime(region.hasErasedFromDisksAtUs(), region.getErasedFromDisksAtUs()),
                readTime(region.hasErasedFromTopicsAtUs(), region.getErasedFromTopicsAtUs()),
                readTime(region.hasErasedFromHistoryAtUs(), region.getErasedFromHistoryAtUs()));
    }

    private static Optional<Instant> readTime(boolean isPresent, long micros) {
        return isPresent ? Optional.of(Times.fromMicros(micros)) : Optional.empty();
    }
}
