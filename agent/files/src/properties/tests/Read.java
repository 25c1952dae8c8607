import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.nio.file.DirectoryStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Properties;

/** Says what java.util.Properties reads in each file of one folder, and stores that in another one. */
class Read {
    public static void main(String[] folders) throws IOException {
        StringBuilder said = new StringBuilder();
        try (DirectoryStream<Path> files = Files.newDirectoryStream(Path.of(folders[0]))) {
            for (Path file : files) {
                Properties properties = new Properties();
                try (InputStream stream = Files.newInputStream(file)) {
                    properties.load(stream);
                }
                try (OutputStream stream = Files.newOutputStream(Path.of(folders[1]).resolve(file.getFileName()))) {
                    properties.store(stream, null);
                }
                said.append(file.getFileName());
                for (String key : properties.stringPropertyNames()) {
                    said.append(' ').append(numbers(key)).append('=').append(numbers(properties.getProperty(key)));
                }
                said.append('\n');
            }
        }
        System.out.print(said);
    }

    /** Of its letters, four digits each. */
    static String numbers(String text) {
        StringBuilder numbers = new StringBuilder();
        for (char letter : text.toCharArray()) {
            numbers.append(String.format("%04x", (int) letter));
        }
        return numbers.toString();
    }
}
