import com.zaxxer.hikari.HikariConfig;
import com.zaxxer.hikari.HikariDataSource;
import java.sql.SQLException;

/** pgJDBC with HikariCP. See ../pools.py for the arguments and the output. */
public final class Writer {
    private static final long PAUSE_MS = 100;
    private static final long RETRY_MS = 20;

    private Writer() {}

    public static void main(String[] arguments) {
        for (int i = 0; i < arguments.length; i += 4) {
            String name = arguments[i];
            var pool = open(arguments[i + 2], arguments[i + 1].equals("documented"));
            String sql = arguments[i + 3];
            new Thread(() -> repeat(name, pool, sql)).start();
        }
    }

    private static HikariDataSource open(String url, boolean isDocumented) {
        var config = new HikariConfig();
        config.setJdbcUrl(url);
        // A failure of the first connection is reported like any other.
        config.setInitializationFailTimeout(-1);
        if (isDocumented) {
            config.addDataSourceProperty("connectTimeout", "2");
            config.addDataSourceProperty("socketTimeout", "10"); // also limits every statement
            config.setValidationTimeout(250);
        }
        return new HikariDataSource(config);
    }

    private static void repeat(String name, HikariDataSource pool, String sql) {
        try {
            while (true) {
                Thread.sleep(execute(name, pool, sql) ? PAUSE_MS : RETRY_MS);
            }
        } catch (InterruptedException interrupted) {
            pool.close();
        }
    }

    private static boolean execute(String name, HikariDataSource pool, String sql) {
        try (var connection = pool.getConnection();
                var statement = connection.createStatement();
                var rows = statement.executeQuery(sql)) {
            rows.next();
            report(name, "ok", rows.getString(1));
            return true;
        } catch (SQLException error) {
            report(name, "error", error.toString().replace('\n', ' '));
            return false;
        }
    }

    private static void report(String name, String outcome, String text) {
        System.out.println(name + " " + System.currentTimeMillis() + " " + outcome + " " + text);
    }
}
