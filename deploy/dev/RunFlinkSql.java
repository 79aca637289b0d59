// Runs a file of Flink SQL, for flink.sh. Statements end with a semicolon and an empty line.

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.regex.Pattern;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.table.api.EnvironmentSettings;
import org.apache.flink.table.api.TableEnvironment;

public class RunFlinkSql {
    private static final Pattern SETTING = Pattern.compile("SET '([^']+)' = '([^']*)'");

    public static void main(String[] arguments) throws Exception {
        String text = Files.readString(Path.of(arguments[0]));
        // Flink's own client handles SET, and some settings count only when the environment is created.
        Configuration settings = new Configuration();
        for (String host : new String[] {"rest.bind-address", "jobmanager.bind-host", "taskmanager.bind-host"}) {
            settings.setString(host, "127.0.0.1");
        }
        SETTING.matcher(text).results().forEach(setting -> settings.setString(setting.group(1), setting.group(2)));
        TableEnvironment tables =
                TableEnvironment.create(EnvironmentSettings.newInstance().withConfiguration(settings).build());
        for (String part : text.split(";\n\n")) {
            String statement = part.replaceAll("(?m)^--.*$", "").strip();
            if (statement.startsWith("SELECT")) {
                tables.executeSql(statement).collect().forEachRemaining(row -> System.out.println(row.<Object>getFieldAs(0)));
            } else if (!statement.isEmpty() && !statement.startsWith("SET")) {
                tables.executeSql(statement).await();
            }
        }
    }
}
