import java.io.File;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.hdfs.HdfsConfiguration;
import org.apache.hadoop.hdfs.MiniDFSCluster;

/** Runs a name node and data nodes on 127.0.0.1. Arguments: directory, port, data nodes. */
public class MiniHdfs {
    public static void main(String[] arguments) throws Exception {
        Configuration settings = new HdfsConfiguration();
        settings.set("dfs.replication", arguments[2]);
        // Our nodes sync before they answer, and the guide asks the same of HDFS.
        settings.setBoolean("dfs.datanode.synconclose", true);
        new MiniDFSCluster.Builder(settings, new File(arguments[0], "data"))
            .nameNodePort(Integer.parseInt(arguments[1]))
            .numDataNodes(Integer.parseInt(arguments[2]))
            .build()
            .waitActive();
        new File(arguments[0], "ready").createNewFile();
        Thread.currentThread().join();
    }
}
