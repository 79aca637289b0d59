package atoll;

/** Converts numbers of 16 bits (IEEE 754), for which Java has methods only from release 20 on. */
final class Float16 {
    /** The smallest number that rounds to infinity. */
    static final float OVERFLOW = 65520;

    private Float16() {}

    /** Returns the nearest number of 16 bits, and the even one of two that are equally near. */
    static short fromFloat(float value) {
        int sign = Float.floatToRawIntBits(value) >>> 16 & 0x8000;
        double size = Math.abs(value);
        if (Double.isNaN(size)) {
            return (short) (sign | 0x7e00);
        }
        if (size >= OVERFLOW) {
            return (short) (sign | 0x7c00);
        }
        // The leading bit of the fraction adds one to the exponent, and so does a fraction that rounds up.
        int exponent = Math.max(Math.getExponent(size), -14);
        return (short) (sign | ((exponent + 14 << 10) + (int) Math.rint(Math.scalb(size, 10 - exponent))));
    }

    static float toFloat(short half) {
        int exponent = half >> 10 & 0x1f;
        int fraction = half & 0x3ff;
        float size = switch (exponent) {
            case 0 -> Math.scalb((float) fraction, -24);
            case 0x1f -> fraction == 0 ? Float.POSITIVE_INFINITY : Float.NaN;
            default -> Math.scalb((float) (0x400 | fraction), exponent - 25);
        };
        return half < 0 ? -size : size;
    }
}
