// Runs Smack's own integration tests and compares the results with a list of expected failures.
//
// Usage: java -Dsinttest.service=DOMAIN -Dsinttest.…=… Smack LIST [--refresh]
//
// LIST has a line for each test that is expected to fail: its name and the reason. The exit status is 1 if another test fails,
// or if a test on the list passes. A reason that begins with "not run" keeps the test from being run.
// With --refresh the program writes the list anew and keeps the reasons that it has.

import java.nio.file.Files;
import java.nio.file.Path;
import java.security.Security;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;

import org.bouncycastle.jce.provider.BouncyCastleProvider;
import org.igniterealtime.smack.inttest.Configuration;
import org.igniterealtime.smack.inttest.SmackIntegrationTestFramework;
import org.igniterealtime.smack.inttest.TestResult;
import org.jivesoftware.smackx.omemo.signal.SignalOmemoService;

class Smack {
    /** The number of tries for the tests in repeated.txt. All other tests get one. */
    private static final int TRIES = 3;
    private static final String PASSED = "passed";

    public static void main(String[] arguments) throws Exception {
        var list = Path.of(arguments[0]);
        var expected = read(list);
        var disabled = expected.keySet().stream().filter(name -> expected.get(name).startsWith("not run")).toList();
        System.setProperty("sinttest.disabledTests", String.join(",", disabled));

        // Java tries this provider after its own, which does not take the AES-GCM parameters of Smack.
        Security.addProvider(new BouncyCastleProvider());
        SignalOmemoService.acknowledgeLicense();
        SignalOmemoService.setup();
        var repeated = read(list.resolveSibling("repeated.txt")).keySet();
        var results = run(List.of());
        for (int tried = 1; tried < TRIES; tried++) {
            var surprising = results.keySet().stream().filter(name -> isSurprising(name, results, expected))
                    .filter(name -> repeated.stream().anyMatch(name::startsWith)).toList();
            if (!surprising.isEmpty()) {
                surprising.forEach(name -> System.out.println("repeating " + name + ": " + results.get(name)));
                results.putAll(run(surprising));
            }
        }
        disabled.forEach(name -> results.put(name, expected.get(name)));

        if (arguments.length > 1 && arguments[1].equals("--refresh")) {
            write(list, results, expected);
            return;
        }
        var wrong = new ArrayList<String>();
        results.forEach((name, result) -> {
            if (isSurprising(name, results, expected)) {
                wrong.add(name + ": " + (result.equals(PASSED) ? "passes; remove its line from " + list : result));
            }
        });
        expected.keySet().stream().filter(name -> !results.containsKey(name))
                .forEach(name -> wrong.add(name + ": there is no such test; remove its line from " + list));
        wrong.forEach(System.out::println);
        var passed = results.values().stream().filter(PASSED::equals).count();
        System.out.printf("smack: %d passed, %d failed, %d not yet%n", passed, wrong.size(), expected.size());
        System.exit(wrong.isEmpty() ? 0 : 1);
    }

    private static boolean isSurprising(String name, Map<String, String> results, Map<String, String> expected) {
        var mayFail = expected.getOrDefault(name, "").startsWith("may fail");
        return !mayFail && results.get(name).equals(PASSED) == expected.containsKey(name);
    }

    /** Runs these tests, or all that the system properties select if none is named. Returns why each failed, or PASSED. */
    private static Map<String, String> run(Collection<String> names) throws Exception {
        if (!names.isEmpty()) {
            System.setProperty("sinttest.enabledTests", String.join(",", names));
        }
        var run = new SmackIntegrationTestFramework(Configuration.newConfiguration(new String[0])).run();
        var results = new TreeMap<String, String>();
        run.getSuccessfulTests().forEach(test -> results.put(name(test), PASSED));
        run.getNotPossibleTests().forEach(test -> results.put(name(test), reason(test.testNotPossibleException)));
        run.getImpossibleTestClasses().forEach((type, why) -> results.put(type.getSimpleName(), reason(why)));
        run.getFailedTests().forEach(test -> results.put(name(test), reason(test.failureReason)));
        return results;
    }

    private static String name(TestResult test) {
        var method = test.concreteTest.getMethod();
        return method.getDeclaringClass().getSimpleName() + "." + method.getName();
    }

    private static String reason(Throwable failure) {
        var text = String.valueOf(failure.getMessage()).strip().lines().findFirst().orElse("");
        return failure.getClass().getSimpleName() + ": " + text;
    }

    private static Map<String, String> read(Path list) throws Exception {
        var expected = new TreeMap<String, String>();
        for (var line : Files.readAllLines(list)) {
            if (!line.isBlank() && !line.startsWith("#")) {
                var parts = line.split("\\s+", 2);
                expected.put(parts[0], parts.length > 1 ? parts[1] : "");
            }
        }
        return expected;
    }

    private static void write(Path list, Map<String, String> results, Map<String, String> reasons) throws Exception {
        var lines = new ArrayList<>(Files.readAllLines(list).stream().filter(line -> line.startsWith("#")).toList());
        results.forEach((name, why) -> {
            if (!why.equals(PASSED)) {
                lines.add(name + " " + reasons.getOrDefault(name, why));
            }
        });
        Files.write(list, lines);
    }
}
