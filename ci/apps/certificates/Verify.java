import java.io.FileInputStream;
import java.security.KeyStore;
import java.security.cert.CertificateException;
import java.security.cert.CertificateFactory;
import java.security.cert.X509Certificate;
import javax.net.ssl.TrustManagerFactory;
import javax.net.ssl.X509TrustManager;

/**
 * Verifies certificates with Java's default trust manager. The arguments are triples of "server" or "client", a CA file
 * and a certificate file. It prints "ok" or the error for each.
 */
class Verify {
    public static void main(String[] args) throws Exception {
        for (int at = 0; at < args.length; at += 3) {
            var store = KeyStore.getInstance(KeyStore.getDefaultType());
            store.load(null, null);
            for (var ca : read(args[at + 1])) {
                store.setCertificateEntry("ca" + store.size(), ca);
            }
            var factory = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
            factory.init(store);
            var manager = (X509TrustManager) factory.getTrustManagers()[0];
            try {
                // Java passes UNKNOWN as the key exchange of TLS 1.3.
                if (args[at].equals("server")) {
                    manager.checkServerTrusted(read(args[at + 2]), "UNKNOWN");
                } else {
                    manager.checkClientTrusted(read(args[at + 2]), "UNKNOWN");
                }
                System.out.println("ok");
            } catch (CertificateException error) {
                System.out.println(error.toString().replace('\n', ' '));
            }
        }
    }

    static X509Certificate[] read(String path) throws Exception {
        try (var file = new FileInputStream(path)) {
            return CertificateFactory.getInstance("X.509").generateCertificates(file).toArray(new X509Certificate[0]);
        }
    }
}
