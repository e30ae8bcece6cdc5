package holdfast.spring;

/**
 * One of Spring's keys, as {@link CacheKeys} describes it.
 *
 * @param text names the stored key
 * @param kinds is a hash of the classes and orders that the text does not tell, so it differs for 17, 17L and "17"
 */
record CacheKey(String text, int kinds) {}
