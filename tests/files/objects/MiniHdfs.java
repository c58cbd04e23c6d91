import java.io.File;
import java.nio.file.Files;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.SafeModeAction;
import org.apache.hadoop.hdfs.HdfsConfiguration;
import org.apache.hadoop.hdfs.MiniDFSCluster;

/**
 * Runs a name node and data nodes on 127.0.0.1. Arguments: directory, port, data nodes.
 * It does what the file `order` says, and then deletes it.
 */
public class MiniHdfs {
    public static void main(String[] arguments) throws Exception {
        Configuration settings = new HdfsConfiguration();
        settings.setInt("dfs.replication", Math.min(Integer.parseInt(arguments[2]), 3));
        // Our nodes sync before they answer, and the guide asks the same of HDFS.
        settings.setBoolean("dfs.datanode.synconclose", true);
        var cluster = new MiniDFSCluster.Builder(settings, new File(arguments[0], "data"))
            .nameNodePort(Integer.parseInt(arguments[1]))
            .numDataNodes(Integer.parseInt(arguments[2]))
            .build();
        cluster.waitActive();
        new File(arguments[0], "ready").createNewFile();
        var files = cluster.getFileSystem();
        for (var order = new File(arguments[0], "order"); ; Thread.sleep(50)) {
            if (!order.exists()) continue;
            String[] words = Files.readString(order.toPath()).split(" ");
            switch (words[0]) {
                case "stop-data-node" -> cluster.stopDataNode(0);
                case "safe-mode" -> files.setSafeMode(SafeModeAction.valueOf(words[1]));
                case "quota" -> files.setQuota(new Path(words[1]), Long.MAX_VALUE, Long.parseLong(words[2]));
            }
            order.delete();
        }
    }
}
