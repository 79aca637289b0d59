#!/usr/bin/env bash
# Records again what real producers write to Kafka, in the files beside this one that end with .jsonl. Each line is a
# record, or a schema as its registry returns it. Keys, values and headers are in base64.
#
#   node/ingest/tests/records/record.sh POSTGRES_PORT REGISTRY_PORT
#
# Needs Java 17, Maven and Python 3.11, a PostgreSQL 17 server on 127.0.0.1 with wal_level=logical, to which the user
# postgres can connect without a password, and a registry that `deploy/dev/schema_registry.sh start` has just started.
set -euo pipefail

[[ $# -eq 2 ]] || { sed -n '2,8s/^# \{0,1\}//p' "$0"; exit 2; }
registry="http://127.0.0.1:$2/apis"
cd "$(dirname "$0")"
work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT

python3 -m venv "$work/confluent"
"$work/confluent/bin/pip" install -q "confluent-kafka[avro,json,protobuf,schemaregistry]==2.16.2" grpcio-tools
"$work/confluent/bin/python" confluent.py >"$work/confluent.jsonl"

python3 -m venv "$work/hopsworks"
"$work/hopsworks/bin/pip" install -q hopsworks==5.2.1 fastavro confluent-kafka pyarrow
"$work/hopsworks/bin/python" hopsworks.py >"$work/hopsworks.jsonl"

cat >"$work/pom.xml" <<POM
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>atoll.dev</groupId><artifactId>debezium</artifactId><version>1</version>
  <dependencies>
    <dependency><groupId>io.debezium</groupId><artifactId>debezium-embedded</artifactId><version>3.7.1.Final</version></dependency>
    <dependency><groupId>io.debezium</groupId><artifactId>debezium-connector-postgres</artifactId><version>3.7.1.Final</version></dependency>
    <dependency><groupId>io.apicurio</groupId><artifactId>apicurio-registry-utils-converter</artifactId><version>2.6.8.Final</version></dependency>
    <dependency><groupId>io.apicurio</groupId><artifactId>apicurio-registry-serdes-protobuf-serde</artifactId><version>2.6.8.Final</version></dependency>
    <dependency><groupId>org.apache.avro</groupId><artifactId>avro</artifactId><version>1.12.0</version></dependency>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>connect-json</artifactId><version>4.3.1</version></dependency>
  </dependencies>
</project>
POM
(cd "$work" && mvn -q -B dependency:copy-dependencies -DoutputDirectory="$work/jars")
java -cp "$work/jars/*" Debezium.java "$1" "$registry/registry/v2" >"$work/debezium.jsonl"
schema="$(curl -sS --fail "$registry/ccompat/v6/subjects/shop.public.items-value/versions/latest")"
echo "{\"schema\":$schema}" >>"$work/debezium.jsonl"

java -cp "$work/jars/*" LongValues.java "$1" >"$work/long_values.jsonl"
java -cp "$work/jars/*" Serializers.java "$registry/registry/v2" >"$work/serializers.jsonl"
schema="$(curl -sS --fail "$registry/ccompat/v6/subjects/stock-value/versions/latest")"
echo "{\"schema\":$schema}" >>"$work/serializers.jsonl"

mv "$work"/*.jsonl .
