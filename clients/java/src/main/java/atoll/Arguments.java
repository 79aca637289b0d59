package atoll;

import com.google.protobuf.ByteString;

/** Checks of arguments that several kinds of request share. */
final class Arguments {
    private Arguments() {}

    /**
     * Returns whether a string contains half of a surrogate pair. Protobuf would send that half as a question mark, so
     * that a key would become the key of another entity.
     */
    static boolean hasUnpairedSurrogate(String text) {
        int index = 0;
        while (index < text.length()) {
            int codePoint = text.codePointAt(index);
            if (codePoint >= Character.MIN_SURROGATE && codePoint <= Character.MAX_SURROGATE) {
                return true;
            }
            index += Character.charCount(codePoint);
        }
        return false;
    }

    static IllegalArgumentException newSurrogateError(String subject) {
        return new IllegalArgumentException(subject + " contains an unpaired surrogate, which UTF-8 cannot encode;"
                + " check whether the text was cut in the middle of a character, such as an emoji");
    }

    static ByteString encodeConsistencyToken(byte[] token) {
        if (token == null) {
            throw new IllegalArgumentException(
                    "the consistency token is null; pass the token of an earlier result, or an empty array for none");
        }
        return ByteString.copyFrom(token);
    }
}
