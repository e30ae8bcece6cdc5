package holdfast.client;

import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.stream.Stream;

/**
 * The parts by which {@link Comparison} judges the objects of a class. A transient field often holds only what can be
 * computed again, so it counts only if it is public, or through its getter.
 *
 * @param fields leave out those of the JDK's collections, which only hold the items
 * @param getters of transient fields
 * @param needsEquals whether it may keep its contents in transient fields, as Guava's classes do
 */
record Shape(List<Field> fields, List<Method> getters, boolean needsEquals) {
    private static final ClassValue<Shape> BY_CLASS = new ClassValue<>() {
        @Override
        protected Shape computeValue(Class<?> type) {
            return inspect(type);
        }
    };

    static Shape of(Class<?> type) {
        return BY_CLASS.get(type);
    }

    static boolean isOfJdk(Class<?> type) {
        return type.getName().startsWith("java.");
    }

    private static Shape inspect(Class<?> whole) {
        var fields = new ArrayList<Field>();
        var getters = new ArrayList<Method>();
        boolean hasTransient = false;
        boolean hasEquals = false;
        for (Class<?> type = whole; type != null && type != Object.class; type = type.getSuperclass()) {
            if (isCollection(whole) && isOfJdk(type)) break;
            for (var method : type.getDeclaredMethods()) hasEquals |= "equals".equals(method.getName());
            for (var field : type.getDeclaredFields()) {
                int modifiers = field.getModifiers();
                if (Modifier.isStatic(modifiers)) continue;
                if (Modifier.isTransient(modifiers) && !Modifier.isPublic(modifiers)) {
                    hasTransient = true;
                    getters.addAll(gettersOf(field));
                } else if (field.trySetAccessible()) {
                    fields.add(field);
                } else {
                    return new Shape(fields, getters, true); // Its module is closed.
                }
            }
        }
        return new Shape(fields, getters, hasTransient && hasEquals);
    }

    private static boolean isCollection(Class<?> type) {
        return Collection.class.isAssignableFrom(type) || Map.class.isAssignableFrom(type);
    }

    private static List<Method> gettersOf(Field field) {
        var names = new ArrayList<>(List.of("get" + field.getName(), "is" + field.getName()));
        if (!isCollection(field.getType())) names.add(field.getName()); // Otherwise it is a view, such as keySet().
        return Stream.of(field.getDeclaringClass().getDeclaredMethods())
                .filter(method -> Modifier.isPublic(method.getModifiers()) && method.getParameterCount() == 0)
                .filter(method -> method.getReturnType() == field.getType())
                .filter(method -> names.stream().anyMatch(method.getName()::equalsIgnoreCase))
                .filter(method -> !"hashCode".equals(method.getName()) && method.trySetAccessible())
                .toList();
    }
}
