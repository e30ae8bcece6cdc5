package program;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.Serializable;
import java.math.BigDecimal;
import java.time.LocalDate;
import java.util.Date;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.atomic.AtomicInteger;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnProperty;
import org.springframework.cache.Cache;
import org.springframework.cache.CacheManager;
import org.springframework.cache.annotation.CacheEvict;
import org.springframework.cache.annotation.CachePut;
import org.springframework.cache.annotation.Cacheable;
import org.springframework.cache.annotation.EnableCaching;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Import;
import org.springframework.data.redis.cache.RedisCacheManager;
import org.springframework.data.redis.cache.RedisCacheWriter;
import org.springframework.data.redis.connection.RedisConnectionFactory;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.support.TransactionTemplate;

/**
 * One instance of a Spring program that knows nothing of Holdfast. It reads a step from each line of its input, and
 * answers with the number of loads and the result.
 */
public class Instance {
    private static final AtomicInteger LOADS = new AtomicInteger();

    public record User(long id, String name) implements Serializable {}

    /** A key that is no record. Redis needs its toString. */
    public static final class Tag implements Serializable {
        private final String name;

        Tag(String name) {
            this.name = name;
        }

        @Override
        public boolean equals(Object other) {
            return other instanceof Tag tag && name.equals(tag.name);
        }

        @Override
        public int hashCode() {
            return name.hashCode();
        }

        @Override
        public String toString() {
            return "#" + name;
        }
    }

    @Configuration
    @EnableAutoConfiguration
    @EnableCaching
    @Import(Users.class)
    public static class Application {
        /** By default, Redis's cache would write in the background, and even if the transaction is rolled back. */
        @Bean
        @ConditionalOnProperty(name = "spring.cache.type", havingValue = "redis")
        CacheManager redis(RedisConnectionFactory connections) {
            var writer = RedisCacheWriter.create(connections, settings -> settings.immediateWrites());
            return RedisCacheManager.builder(writer).transactionAware().build();
        }
    }

    public static class Users {
        private final JdbcTemplate database;

        Users(JdbcTemplate database) {
            this.database = database;
        }

        @Cacheable("users")
        public User find(long id) {
            return load(id);
        }

        @Cacheable(cacheNames = "users", sync = true)
        public User findOnce(long id) {
            return load(id);
        }

        @Cacheable("users")
        public Optional<User> findOptional(long id) {
            return Optional.ofNullable(load(id));
        }

        @CacheEvict(cacheNames = "users", key = "#p0")
        public void rename(long id, String name) {
            database.update("replace into users values (?, ?)", id, name);
        }

        @CachePut(cacheNames = "users", key = "#p0")
        public User save(long id, String name) {
            rename(id, name);
            return new User(id, name);
        }

        @CacheEvict("users")
        public void delete(long id) {
            database.update("delete from users where id = ?", id);
        }

        @CacheEvict(cacheNames = "users", allEntries = true)
        public void renameAll(String name) {
            database.update("update users set name = ?", name);
        }

        @Cacheable("reports")
        public String report(Object key) {
            LOADS.incrementAndGet();
            return "about " + key;
        }

        private User load(long id) {
            LOADS.incrementAndGet();
            var names = database.queryForList("select name from users where id = ?", String.class, id);
            return names.isEmpty() ? null : new User(id, names.get(0));
        }
    }

    private final Users users;
    private final Cache notes;
    private final TransactionTemplate transactions;

    private Instance(ApplicationContext context) {
        users = context.getBean(Users.class);
        notes = context.getBean(CacheManager.class).getCache("notes");
        transactions = context.getBean(TransactionTemplate.class);
    }

    public static void main(String[] arguments) throws IOException {
        var answers = System.out;
        System.setOut(System.err); // Spring logs there.
        try (var context = SpringApplication.run(Application.class, arguments)) {
            var instance = new Instance(context);
            var input = new BufferedReader(new InputStreamReader(System.in));
            for (var line = input.readLine(); line != null; line = input.readLine()) {
                var result = instance.outcomeOf(line);
                answers.println(LOADS.getAndSet(0) + " " + result);
            }
        }
    }

    private String outcomeOf(String line) {
        try {
            return line.contains(";") ? inTransaction(List.of(line.split(";"))) : shown(run(line.split(" ")));
        } catch (RuntimeException failure) {
            System.err.println(line + ": " + failure);
            return "throws " + failure.getClass().getName();
        }
    }

    /** The last step is "commit" or "rollback". */
    private String inTransaction(List<String> steps) {
        return transactions.execute(status -> {
            if (steps.contains("rollback")) status.setRollbackOnly();
            return steps.stream().limit(steps.size() - 1).map(this::outcomeOf).toList().toString();
        });
    }

    /** The words are an operation, a number, the kind of a key, the kind of a value, and a second number. */
    private Object run(String[] words) {
        long id = Long.parseLong(words[1]);
        var key = make(words[2], (int) id);
        var value = make(words[3], Integer.parseInt(words[4]));
        var name = "name" + words[4];
        return switch (words[0]) {
            case "find" -> users.find(id);
            case "findOnce" -> users.findOnce(id);
            case "findOptional" -> users.findOptional(id);
            case "save" -> users.save(id, name);
            case "rename" -> done(() -> users.rename(id, name));
            case "delete" -> done(() -> users.delete(id));
            case "renameAll" -> done(() -> users.renameAll(name));
            case "report" -> users.report(key);
            case "get" -> notes.get(key);
            case "getAs" -> notes.get(key, typeOf(value));
            case "getOrLoad" -> notes.get(key, () -> value);
            case "put" -> done(() -> notes.put(key, value));
            case "putIfAbsent" -> notes.putIfAbsent(key, value);
            case "evict" -> done(() -> notes.evict(key));
            case "evictIfPresent" -> done(() -> notes.evictIfPresent(key)); // Its false may mean "not known".
            case "clear" -> done(notes::clear);
            default -> throw new AssertionError(words[0]);
        };
    }

    private static Object make(String kind, int number) {
        return switch (kind) {
            case "null" -> null;
            case "text" -> "text" + number;
            case "int" -> number;
            case "long" -> (long) number;
            case "decimal" -> new BigDecimal(number + ".50");
            case "date" -> new Date(number * 1000L);
            case "day" -> LocalDate.ofEpochDay(number);
            case "map" -> Map.of("n", (long) number);
            case "optional" -> Optional.of("optional" + number);
            case "user" -> new User(number, "Ada");
            case "users" -> List.of(new User(number, "Ada"), new User(0, "Grace"));
            case "tags" -> List.of(new Tag("a"), new Tag("b" + number));
            default -> throw new AssertionError(kind);
        };
    }

    private static Class<?> typeOf(Object value) {
        if (value == null) return Object.class;
        if (value instanceof List) return List.class;
        return value instanceof Map ? Map.class : value.getClass();
    }

    private static String shown(Object result) {
        if (result instanceof Cache.ValueWrapper found) return "found " + shown(found.get());
        return result == null ? "null" : typeOf(result).getSimpleName() + " " + result;
    }

    private static Object done(Runnable step) {
        step.run();
        return "done";
    }
}
