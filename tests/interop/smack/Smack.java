// Runs each of Smack's own integration tests once, and prints a line with its result.
//
// Usage: java -Dsinttest.service=DOMAIN -Dsinttest.…=… Smack RESULTS   (the committed results, which name the tests to leave out)

import module java.base;

import org.bouncycastle.jce.provider.BouncyCastleProvider;
import org.igniterealtime.smack.inttest.AbstractSmackIntTest;
import org.igniterealtime.smack.inttest.Configuration;
import org.igniterealtime.smack.inttest.SmackIntegrationTestFramework;
import org.igniterealtime.smack.inttest.annotations.SmackIntegrationTest;
import org.jivesoftware.smackx.omemo.signal.SignalOmemoService;
import org.reflections.Reflections;

class Smack {
    static void main(String[] arguments) throws Exception {
        var committed = "\n" + Files.readString(Path.of(arguments[0]));
        // Some tests print their own lines.
        var results = System.out;
        System.setOut(System.err);
        // Java tries this provider after its own, which does not take the AES-GCM parameters of Smack.
        Security.addProvider(new BouncyCastleProvider());
        SignalOmemoService.acknowledgeLicense();
        SignalOmemoService.setup();
        for (var test : tests().entrySet()) {
            var isLeftOut = committed.contains("\n" + test.getKey() + " left out:");
            results.println(test.getKey() + " " + (isLeftOut ? "left out" : run(test.getKey(), test.getValue())));
        }
        System.exit(0);
    }

    /** The class of each test, by the name of the test. */
    private static Map<String, Class<?>> tests() {
        var tests = new TreeMap<String, Class<?>>();
        for (var type : new Reflections("org.jivesoftware", "org.igniterealtime").getSubTypesOf(AbstractSmackIntTest.class)) {
            for (var method : type.getMethods()) {
                if (method.isAnnotationPresent(SmackIntegrationTest.class) && !Modifier.isAbstract(type.getModifiers())) {
                    tests.put(type.getSimpleName() + "." + method.getName(), type);
                }
            }
        }
        return tests;
    }

    /** Each run of the framework creates new accounts. So a test receives no late presence or roster push of an earlier test. */
    private static String run(String name, Class<?> type) throws Exception {
        System.setProperty("sinttest.enabledTests", name);
        var framework = new Framework(Configuration.newConfiguration(new String[] { type.getPackageName() }));
        try {
            var run = framework.run();
            for (var test : run.getFailedTests()) {
                return "failed: " + reason(test.failureReason);
            }
            for (var test : run.getNotPossibleTests()) {
                return "not possible: " + reason(test.testNotPossibleException);
            }
            return "passed";
        } catch (Exception error) {
            // The framework throws if it has no test to run.
            for (var why : framework.impossibleClasses()) {
                return "not possible: " + reason(why);
            }
            error.printStackTrace();
            return "failed: " + reason(error);
        }
    }

    /** Shows the result of a run that has ended with an exception. */
    private static class Framework extends SmackIntegrationTestFramework {
        Framework(Configuration configuration) {
            super(configuration);
        }

        Iterable<Throwable> impossibleClasses() {
            return testRunResult.getImpossibleTestClasses().values();
        }
    }

    private static String reason(Throwable failure) {
        var text = String.valueOf(failure.getMessage()).strip().lines().findFirst().orElse("");
        return failure.getClass().getSimpleName() + ": " + text;
    }
}
