#!/usr/bin/env bash
# Apache Kafka for development and tests: one local broker (KRaft) for each region.
#
#   deploy/dev/kafka.sh install              download Kafka once, outside the clone; needs Java 25 and Maven
#   deploy/dev/kafka.sh path                 print its folder
#   deploy/dev/kafka.sh start REGION PORT    start a broker and wait until it accepts connections; it uses PORT+1 too.
#                                            An optional third argument is the port advertised to clients (a proxy).
#                                            With ATOLL_KAFKA_KEYS (a PEM file with a key and its certificates) and
#                                            ATOLL_KAFKA_PASSWORD, clients need TLS and the password of user atoll or an
#                                            unsigned OAUTHBEARER token, or a client certificate on PORT+2
#   deploy/dev/kafka.sh forget REGION        delete all current records, as if their retention had expired
#   deploy/dev/kafka.sh pid REGION           print the broker's process id, for tests that kill or freeze it
#   deploy/dev/kafka.sh stop REGION          stop the broker and keep its data
#   deploy/dev/kafka.sh wipe REGION          stop the broker and delete its data
#
# Each region has a data folder in ATOLL_KAFKA_DATA (default ~/.cache/atoll/kafka). Brokers listen on
# ATOLL_KAFKA_HOST (default 127.0.0.1). With ATOLL_KAFKA_OWNER (a process id), they end soon after that process.
# ATOLL_KAFKA_JAVA_OPTION is a further option for Java.
set -euo pipefail
shopt -s extglob nullglob

version="4.1.0"
tools="${ATOLL_TOOLS:-$HOME/.cache/atoll/tools}"
jars="$tools/kafka-$version"
data="${ATOLL_KAFKA_DATA:-$HOME/.cache/atoll/kafka}"
host="${ATOLL_KAFKA_HOST:-127.0.0.1}"

fail() { echo "$*" >&2; exit 1; }

usage() {
    sed -n '2,18s/^# \{0,1\}//p' "$0"
    exit 2
}

install() {
    if [[ -d "$jars" ]]; then
        echo "present: $jars"
        return
    fi
    command -v java >/dev/null || fail "Java is missing: install a JDK or JRE of version 25 or later"
    command -v mvn >/dev/null || fail "Maven is missing: install it, or unpack Kafka's jars to $jars"
    mkdir -p "$tools"
    # Download to a temporary folder and rename at the end, so that an interrupted download is not used.
    local fetching
    fetching="$(mktemp -d "$tools/fetching.XXXXXX")"
    trap "rm -rf '$fetching'" EXIT
    cat >"$fetching/pom.xml" <<POM
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>atoll.dev</groupId><artifactId>kafka</artifactId><version>1</version>
  <dependencies>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>$version</version></dependency>
    <dependency><groupId>org.apache.logging.log4j</groupId><artifactId>log4j-slf4j-impl</artifactId><version>2.24.3</version></dependency>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>kafka-tools</artifactId><version>$version</version></dependency>
  </dependencies>
</project>
POM
    (cd "$fetching" && mvn -q -B dependency:copy-dependencies -DoutputDirectory="$fetching/jars")
    mv "$fetching/jars" "$jars"
    echo "installed: $jars"
}

# Prints the broker's process id if it is running. Checks the command line, since the id may have been reused.
running() {
    local pid
    pid="$(cat "$1/pid" 2>/dev/null)" || return 1
    { tr "\0" "\n" <"/proc/$pid/cmdline"; } 2>/dev/null | grep -qxF "$1/server.properties" || return 1
    echo "$pid"
}

# The defaults of Kafka, except for what a single broker and quick tests need.
settings() {
    local protocol=PLAINTEXT mutual_tls=""
    if [[ -n "${ATOLL_KAFKA_KEYS:-}" ]]; then
        protocol=SASL_SSL
        mutual_tls=",SSL://$host:$(($2 + 2))"
        security_settings
    fi
    cat <<SETTINGS
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@127.0.0.1:$(($2 + 1))
listeners=$protocol://$host:$2,CONTROLLER://127.0.0.1:$(($2 + 1))$mutual_tls
advertised.listeners=$protocol://$host:$3$mutual_tls
controller.listener.names=CONTROLLER
log.dirs=$1/log
offsets.topic.replication.factor=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
group.initial.rebalance.delay.ms=0
# Apply a short retention of a topic quickly enough for tests.
log.retention.check.interval.ms=1000
log.segment.delete.delay.ms=100
SETTINGS
}

security_settings() {
    local of="org.apache.kafka.common.security" user
    user="required username=\"atoll\" password=\"$ATOLL_KAFKA_PASSWORD\""
    cat <<GUARD
inter.broker.listener.name=SASL_SSL
sasl.enabled.mechanisms=SCRAM-SHA-512,SCRAM-SHA-256,PLAIN,OAUTHBEARER
sasl.mechanism.inter.broker.protocol=SCRAM-SHA-512
listener.security.protocol.map=SASL_SSL:SASL_SSL,SSL:SSL,CONTROLLER:PLAINTEXT
listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config=$of.scram.ScramLoginModule $user;
listener.name.sasl_ssl.scram-sha-256.sasl.jaas.config=$of.scram.ScramLoginModule $user;
listener.name.sasl_ssl.plain.sasl.jaas.config=$of.plain.PlainLoginModule $user user_atoll="$ATOLL_KAFKA_PASSWORD";
listener.name.sasl_ssl.oauthbearer.sasl.jaas.config=$of.oauthbearer.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub="broker";
listener.name.ssl.ssl.client.auth=required
ssl.keystore.type=PEM
ssl.keystore.location=$ATOLL_KAFKA_KEYS
# The broker also connects to itself.
ssl.truststore.type=PEM
ssl.truststore.location=$ATOLL_KAFKA_KEYS
GUARD
}

logging() {
    cat <<LOGGING
status = error
appender.out.type = Console
appender.out.name = out
appender.out.layout.type = PatternLayout
appender.out.layout.pattern = %d %p %m (%c)%n
rootLogger.level = warn
rootLogger.appenderRef.out.ref = out
LOGGING
}

# Replaces the current shell, so that its process id becomes that of the broker.
run_java() {
    local folder="$1" heap="$2"
    shift 2
    exec java "-Xmx$heap" -XX:+UseSerialGC ${ATOLL_KAFKA_JAVA_OPTION:+"$ATOLL_KAFKA_JAVA_OPTION"} \
        "-Dlog4j2.configurationFile=$folder/log4j2.properties" -cp "$jars/*" "$@"
}

is_listening() {
    (exec 3<>"/dev/tcp/$host/$1") 2>/dev/null
}

# Kills a broker when its owner has ended without stopping it, for example a test that was interrupted.
kill_without_owner() {
    local folder="$1" pid="$2"
    while kill -0 "$ATOLL_KAFKA_OWNER"; do
        sleep 5
        [[ "$(running "$folder")" == "$pid" ]] || return 0
    done
    [[ "$(running "$folder")" != "$pid" ]] || kill -KILL "$pid"
}

start() {
    local folder="$data/$1" port="$2" clients="${3:-$2}"
    [[ -d "$jars" ]] || fail "Kafka is not installed: run deploy/dev/kafka.sh install"
    if running "$folder" >/dev/null; then
        fail "the broker of $1 is already running: stop it with deploy/dev/kafka.sh stop $1"
    fi
    # A broker that was just killed may not have released the port yet.
    local tries
    for ((tries = 0; tries < 25; tries++)); do
        is_listening "$port" || break
        sleep 0.2
    done
    if is_listening "$port"; then
        fail "port $port is in use: choose another one"
    fi
    mkdir -p "$folder"
    settings "$folder" "$port" "$clients" >"$folder/server.properties"
    logging >"$folder/log4j2.properties"
    if [[ ! -e "$folder/log/meta.properties" ]]; then
        # A random id of 16 bytes in Kafka's encoding: a wiped broker is a new cluster. The id must not begin
        # with a dash, which would look like an option.
        local id
        id="$({ printf 'A'; head -c 15 /dev/urandom; } | base64 | tr '+/' '-_' | tr -d '=')"
        local users=()
        if [[ -n "${ATOLL_KAFKA_KEYS:-}" ]]; then
            local mechanism
            for mechanism in SCRAM-SHA-256 SCRAM-SHA-512; do
                users+=(--add-scram "$mechanism=[name=atoll,password=$ATOLL_KAFKA_PASSWORD]")
            done
        fi
        (run_java "$folder" 128m kafka.tools.StorageTool format --cluster-id "$id" "${users[@]}" \
            --config "$folder/server.properties") >"$folder/format.txt" 2>&1 ||
            fail "could not format the storage of the broker of $1: $(tail -n 3 "$folder/format.txt")"
    fi
    (run_java "$folder" 256m kafka.Kafka "$folder/server.properties") \
        </dev/null >>"$folder/broker.txt" 2>&1 &
    local pid=$!
    disown "$pid"
    echo "$pid" >"$folder/pid"
    if [[ -n "${ATOLL_KAFKA_OWNER:-}" ]]; then
        kill_without_owner "$folder" "$pid" </dev/null >/dev/null 2>&1 &
        disown "$!"
    fi
    for ((tries = 0; tries < 900; tries++)); do
        if is_listening "$port"; then
            echo "$host:$port"
            return
        fi
        kill -0 "$pid" 2>/dev/null || fail "the broker of $1 ended while it was starting: $(tail -n 3 "$folder/broker.txt")"
        sleep 0.2
    done
    fail "the broker of $1 accepts no connections after 180 s: $(tail -n 3 "$folder/broker.txt")"
}

stop() {
    local folder="$data/$1" pid
    pid="$(running "$folder")" || return 0
    kill "$pid"
    local tries
    for ((tries = 0; tries < 150; tries++)); do
        running "$folder" >/dev/null || break
        sleep 0.2
    done
    # A frozen or hanging broker does not react to SIGTERM.
    if running "$folder" >/dev/null; then
        kill -KILL "$pid"
    fi
    rm -f "$folder/pid"
}

# Each partition is a folder in the broker's log: the topic name, a dash and the partition number.
forget() {
    local folder="$data/$1" partition_folder partition all=()
    running "$folder" >/dev/null || fail "the broker of $1 is not running"
    for partition_folder in "$folder"/log/[!_]*-+([0-9]); do
        partition="$(basename "$partition_folder")"
        all+=("{\"topic\":\"${partition%-*}\",\"partition\":${partition##*-},\"offset\":-1}")
    done
    [[ ${#all[@]} -gt 0 ]] || return 0
    (IFS=,; echo "{\"partitions\":[${all[*]}],\"version\":1}") >"$folder/forget.json"
    local address
    address="$(sed -n 's|^advertised.listeners=.*://||p' "$folder/server.properties")"
    (run_java "$folder" 128m org.apache.kafka.tools.DeleteRecordsCommand --bootstrap-server "$address" \
        --offset-json-file "$folder/forget.json") >"$folder/forget.txt" 2>&1 || fail "$(tail -n 3 "$folder/forget.txt")"
}

# Region names become folder names.
[[ $# -lt 2 || "$2" =~ ^[a-z][a-z0-9_-]*$ ]] || fail "invalid region name $2: use a-z, 0-9, _ and -, and begin with a letter"

case "${1:-} $#" in
"install 1") install ;;
"path 1") echo "$jars" ;;
"start 3" | "start 4")
    [[ "$3${4:-}" =~ ^[0-9]+$ ]] || usage
    start "${@:2}"
    ;;
"pid 2") running "$data/$2" || fail "the broker of $2 is not running" ;;
"stop 2") stop "$2" ;;
"forget 2") forget "$2" ;;
"wipe 2")
    stop "$2"
    rm -rf "${data:?}/$2"
    ;;
*) usage ;;
esac
