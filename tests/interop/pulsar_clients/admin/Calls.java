import java.util.*;
import java.util.concurrent.Callable;
import org.apache.pulsar.client.admin.*;
import org.apache.pulsar.client.api.MessageId;
import org.apache.pulsar.common.policies.data.*;
import org.apache.pulsar.common.policies.data.BacklogQuota.*;

/** Makes the calls of Pulsar's own admin client; prints a line for each. */
public class Calls {
    static int failed = 0;

    interface Action { void run() throws Exception; }

    static void does(String name, Action action) {
        gives(name, () -> { action.run(); return "done"; });
    }

    static void gives(String name, Callable<Object> call) {
        try {
            System.out.println("ok     " + name + ": " + call.call());
        } catch (Throwable error) {
            failed++;
            System.out.println("FAILED " + name + ": " + error);
        }
    }

    public static void main(String[] arguments) throws Exception {
        PulsarAdmin admin = PulsarAdmin.builder().serviceHttpUrl(arguments[0]).build();
        String space = "java/space", topic = "persistent://java/space/plain";
        String parted = "persistent://java/space/parted", used = arguments[1];

        gives("clusters", () -> admin.clusters().getClusters());
        gives("cluster", () -> admin.clusters().getCluster("standalone"));
        does("create tenant", () -> admin.tenants().createTenant("java",
            TenantInfo.builder().adminRoles(Set.of("ops")).allowedClusters(Set.of("standalone")).build()));
        gives("tenants", () -> admin.tenants().getTenants());
        gives("tenant", () -> admin.tenants().getTenantInfo("java"));
        does("update tenant", () -> admin.tenants().updateTenant("java",
            TenantInfo.builder().adminRoles(Set.of("it")).allowedClusters(Set.of("standalone")).build()));

        does("create namespace", () -> admin.namespaces().createNamespace(space));
        does("create namespace with bundles", () -> admin.namespaces().createNamespace("java/bundles", 4));
        does("create namespace with clusters",
            () -> admin.namespaces().createNamespace("java/clusters", Set.of("standalone")));
        gives("namespaces", () -> admin.namespaces().getNamespaces("java"));
        gives("policies", () -> admin.namespaces().getPolicies(space));
        does("set retention", () -> admin.namespaces().setRetention(space, new RetentionPolicies(60, 100)));
        gives("retention", () -> admin.namespaces().getRetention(space));
        does("remove retention", () -> admin.namespaces().removeRetention(space));
        gives("no retention", () -> admin.namespaces().getRetention(space));
        does("set ttl", () -> admin.namespaces().setNamespaceMessageTTL(space, 60));
        gives("ttl", () -> admin.namespaces().getNamespaceMessageTTL(space));
        does("remove ttl", () -> admin.namespaces().removeNamespaceMessageTTL(space));
        gives("no ttl", () -> admin.namespaces().getNamespaceMessageTTL(space));
        does("set quota", () -> admin.namespaces().setBacklogQuota(space, BacklogQuota.builder()
            .limitSize(1 << 20).limitTime(60).retentionPolicy(RetentionPolicy.producer_exception).build()));
        does("set age quota", () -> admin.namespaces().setBacklogQuota(space, BacklogQuota.builder()
            .limitTime(60).retentionPolicy(RetentionPolicy.producer_request_hold).build(),
            BacklogQuotaType.message_age));
        gives("quotas", () -> admin.namespaces().getBacklogQuotaMap(space));
        does("remove quota", () -> admin.namespaces().removeBacklogQuota(space));
        does("set persistence", () -> admin.namespaces().setPersistence(space, new PersistencePolicies(1, 1, 1, 0)));
        gives("persistence", () -> admin.namespaces().getPersistence(space));
        does("remove persistence", () -> admin.namespaces().removePersistence(space));
        does("set deduplication", () -> admin.namespaces().setDeduplicationStatus(space, true));
        gives("deduplication", () -> admin.namespaces().getDeduplicationStatus(space));
        does("remove deduplication", () -> admin.namespaces().removeDeduplicationStatus(space));
        does("set auto creation", () -> admin.namespaces().setAutoTopicCreation(space,
            AutoTopicCreationOverride.builder().allowAutoTopicCreation(true).topicType("partitioned")
                .defaultNumPartitions(3).build()));
        gives("auto creation", () -> admin.namespaces().getAutoTopicCreation(space));
        does("remove auto creation", () -> admin.namespaces().removeAutoTopicCreation(space));
        gives("replication clusters", () -> admin.namespaces().getNamespaceReplicationClusters(space));
        does("set replication clusters",
            () -> admin.namespaces().setNamespaceReplicationClusters(space, Set.of("standalone"), false));
        gives("bundles", () -> admin.namespaces().getBundles(space));
        does("set unacked of consumer", () -> admin.namespaces().setMaxUnackedMessagesPerConsumer(space, 10));
        gives("unacked of consumer", () -> admin.namespaces().getMaxUnackedMessagesPerConsumer(space));
        does("set publish rate", () -> admin.namespaces().setPublishRate(space, new PublishRate(100, 1000)));
        gives("publish rate", () -> admin.namespaces().getPublishRate(space).publishThrottlingRateInByte);
        DispatchRate rate = DispatchRate.builder().dispatchThrottlingRateInMsg(70).ratePeriodInSecond(2).build();
        does("set dispatch rate", () -> admin.namespaces().setDispatchRate(space, rate));
        gives("same dispatch rate", () -> admin.namespaces().getDispatchRate(space).equals(rate));
        does("set subscription rate", () -> admin.namespaces().setSubscriptionDispatchRate(space, rate));
        does("remove subscription rate", () -> admin.namespaces().removeSubscriptionDispatchRate(space));
        does("set subscribe rate", () -> admin.namespaces().setSubscribeRate(space, new SubscribeRate(5, 30)));
        does("set producers", () -> admin.namespaces().setMaxProducersPerTopic(space, 10));
        does("set consumers", () -> admin.namespaces().setMaxConsumersPerTopic(space, 11));
        does("set consumers of subscription", () -> admin.namespaces().setMaxConsumersPerSubscription(space, 12));
        does("grant", () -> admin.namespaces().grantPermissionOnNamespace(space, "app", Set.of(AuthAction.produce)));
        does("copy namespace",
            () -> admin.namespaces().createNamespace("java/copy", admin.namespaces().getPolicies(space)));
        gives("copied permissions", () -> admin.namespaces().getPermissions("java/copy"));
        gives("copied rate", () -> admin.namespaces().getDispatchRate("java/copy").equals(rate));
        does("revoke", () -> admin.namespaces().revokePermissionsOnNamespace(space, "app"));

        does("create topic", () -> admin.topics().createNonPartitionedTopic(topic));
        does("create partitioned", () -> admin.topics().createPartitionedTopic(parted, 2, Map.of("a", "b")));
        gives("partitions", () -> admin.topics().getPartitionedTopicMetadata(parted));
        gives("properties", () -> admin.topics().getProperties(parted));
        does("more partitions", () -> admin.topics().updatePartitionedTopic(parted, 3));
        gives("topics", () -> admin.topics().getList(space));
        gives("topics of namespace", () -> admin.namespaces().getTopics(space));
        gives("partitioned topics", () -> admin.topics().getPartitionedTopicList(space));
        gives("partitioned stats", () -> admin.topics().getPartitionedStats(parted, true).getPartitions().keySet());
        gives("internal stats of partitions", () -> admin.topics().getPartitionedInternalStats(parted).partitions.size());
        gives("inherited producers", () -> admin.topicPolicies().getMaxProducers(topic, true));
        gives("lookup", () -> admin.lookups().lookupTopic(topic));
        gives("lookup of partitions", () -> admin.lookups().lookupPartitionedTopic(parted));
        gives("bundle range", () -> admin.lookups().getBundleRange(topic));

        gives("stats", () -> admin.topics().getStats(used).getSubscriptions().get("s").getMsgBacklog());
        gives("internal stats", () -> admin.topics().getInternalStats(used).ledgers.size());
        gives("last id", () -> admin.topics().getLastMessageId(used));
        gives("id by time", () -> admin.topics().getMessageIdByTimestamp(used, 1));
        gives("peek", () -> new String(admin.topics().peekMessages(used, "s", 2).get(1).getData()));
        gives("message properties", () -> admin.topics().peekMessages(used, "s", 1).get(0).getProperties());
        gives("message by id", () -> {
            String[] id = admin.topics().getLastMessageId(used).toString().split(":");
            return new String(admin.topics().getMessagesById(used, Long.parseLong(id[0]), Long.parseLong(id[1]))
                .get(0).getData());
        });
        gives("subscriptions", () -> admin.topics().getSubscriptions(used));
        does("create subscription", () -> admin.topics().createSubscription(used, "a b/c", MessageId.earliest));
        does("create latest", () -> admin.topics().createSubscription(used, "late", MessageId.latest));
        gives("names of subscriptions", () -> admin.topics().getSubscriptions(used));
        does("create odd topic", () -> admin.topics().createNonPartitionedTopic("public/default/a+b:c"));
        gives("odd topic", () -> admin.topics().getList("public/default").stream().sorted().findFirst().get());
        does("skip", () -> admin.topics().skipMessages(used, "s", 1));
        does("reset to time", () -> admin.topics().resetCursor(used, "s", 1));
        does("reset to id", () -> admin.topics().resetCursor(used, "s", admin.topics().getLastMessageId(used)));
        does("reset to earliest", () -> admin.topics().resetCursor(used, "s", MessageId.earliest));
        does("expire", () -> admin.topics().expireMessages(used, "s", 3600));
        does("expire all", () -> admin.topics().expireMessagesForAllSubscriptions(used, 3600));
        does("skip all", () -> admin.topics().skipAllMessages(used, "s"));
        does("clear namespace", () -> admin.namespaces().clearNamespaceBacklog("public/default"));
        does("clear namespace of", () -> admin.namespaces().clearNamespaceBacklogForSubscription("public/default", "s"));
        does("unsubscribe namespace", () -> admin.namespaces().unsubscribeNamespace("public/default", "late"));
        does("unload", () -> admin.topics().unload(used));
        does("unload namespace", () -> admin.namespaces().unload("public/default"));
        does("delete subscription", () -> admin.topics().deleteSubscription(used, "a b/c"));

        does("topic retention", () -> admin.topicPolicies().setRetention(topic, new RetentionPolicies(1, 1)));
        gives("topic retention", () -> admin.topicPolicies().getRetention(topic));
        does("topic ttl", () -> admin.topicPolicies().setMessageTTL(topic, 60));
        gives("topic ttl", () -> admin.topicPolicies().getMessageTTL(topic));
        does("topic quota", () -> admin.topicPolicies().setBacklogQuota(topic, BacklogQuota.builder()
            .limitSize(1 << 20).retentionPolicy(RetentionPolicy.producer_exception).build()));
        gives("topic quota", () -> admin.topicPolicies().getBacklogQuotaMap(topic));
        does("topic deduplication", () -> admin.topicPolicies().setDeduplicationStatus(topic, true));
        gives("topic deduplication", () -> admin.topicPolicies().getDeduplicationStatus(topic));
        does("topic unacked", () -> admin.topicPolicies().setMaxUnackedMessagesOnConsumer(topic, 5));
        gives("topic unacked", () -> admin.topicPolicies().getMaxUnackedMessagesOnConsumer(topic));
        does("topic unacked of subscription", () -> admin.topicPolicies().setMaxUnackedMessagesOnSubscription(topic, 5));
        does("topic persistence", () -> admin.topicPolicies().setPersistence(topic, new PersistencePolicies(1, 1, 1, 0)));
        gives("topic persistence", () -> admin.topicPolicies().getPersistence(topic));

        gives("brokers", () -> admin.brokers().getActiveBrokers("standalone"));
        gives("brokers of any", () -> admin.brokers().getActiveBrokers());
        gives("leader", () -> admin.brokers().getLeaderBroker());
        gives("version", () -> admin.brokers().getVersion());
        does("health", () -> admin.brokers().healthcheck());
        gives("runtime configuration", () -> admin.brokers().getRuntimeConfigurations());
        gives("changed configuration", () -> admin.brokers().getAllDynamicConfigurations());
        gives("loaded topics", () -> admin.brokerStats().getTopics());
        gives("bookies", () -> admin.bookies().getBookies());

        does("set offload policies", () -> admin.namespaces().setOffloadPolicies(space,
            OffloadPoliciesImpl.create("filesystem", null, null, null, null, null, null, null,
                64 << 20, 1 << 20, 5L, 6L, 7L, OffloadedReadPriority.TIERED_STORAGE_FIRST)));
        gives("offload threshold", () -> admin.namespaces().getOffloadThreshold(space));
        gives("offload lag", () -> admin.namespaces().getOffloadDeleteLagMs(space));
        gives("applied offload seconds", () -> admin.topicPolicies().getOffloadPolicies(topic, true)
            .getManagedLedgerOffloadThresholdInSeconds());
        does("copy offload policies", () -> admin.namespaces().createNamespace("public/offloading",
            admin.namespaces().getPolicies(space)));
        does("remove offload policies", () -> admin.namespaces().removeOffloadPolicies(space));
        does("offload", () -> admin.topics().triggerOffload(used, admin.topics().getLastMessageId(used)));
        gives("offload status", () -> admin.topics().offloadStatus(used).getStatus());
        does("truncate", () -> admin.topics().truncate(topic));
        gives("terminate", () -> admin.topics().terminateTopic(topic));
        does("terminate partitions", () -> admin.topics().terminatePartitionedTopic(parted));
        does("delete topic", () -> admin.topics().delete(topic));
        does("delete partitioned", () -> admin.topics().deletePartitionedTopic(parted));
        for (String name : List.of(space, "java/bundles", "java/clusters", "java/copy"))
            does("delete namespace", () -> admin.namespaces().deleteNamespace(name));
        does("delete tenant", () -> admin.tenants().deleteTenant("java"));
        gives("gone", () -> {
            try { return admin.tenants().getTenantInfo("java"); }
            catch (PulsarAdminException.NotFoundException missing) { return missing.getMessage(); }
        });
        admin.close();
        System.out.println(failed + " failed");
        System.exit(failed == 0 ? 0 : 1);
    }
}
