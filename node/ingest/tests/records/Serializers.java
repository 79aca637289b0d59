// Records what Apicurio's Protobuf serializer and Avro's own library write, for `serializers.jsonl`.
// `record.sh` runs it:
//   java -cp 'JARS/*' Serializers.java REGISTRY_URL > serializers.jsonl

import com.google.protobuf.DynamicMessage;
import io.apicurio.registry.serde.protobuf.ProtobufKafkaSerializer;
import io.apicurio.registry.utils.protobuf.schema.FileDescriptorUtils;
import io.apicurio.registry.utils.protobuf.schema.ProtobufFile;
import java.io.ByteArrayOutputStream;
import java.math.BigDecimal;
import java.util.Base64;
import java.util.Map;
import java.util.StringJoiner;
import java.util.UUID;
import org.apache.avro.Conversions;
import org.apache.avro.Schema;
import org.apache.avro.generic.GenericData;
import org.apache.avro.generic.GenericDatumWriter;
import org.apache.avro.io.EncoderFactory;
import org.apache.kafka.common.header.internals.RecordHeaders;

public class Serializers {
    static final String PROTOBUF = "syntax = 'proto3'; package shop;"
        + " message Order { int64 units = 1; int64 sku = 2; } message Stock { int64 sku = 1; int64 units = 2; }";
    static final String AVRO = """
        {"type": "record", "name": "Payment", "fields": [{"name": "sku", "type": "long"},
         {"name": "id", "type": {"type": "fixed", "name": "Id", "size": 16, "logicalType": "uuid"}},
         {"name": "amount", "type": {"type": "bytes", "logicalType": "big-decimal"}}]}""";

    public static void main(String[] arguments) throws Exception {
        var file = FileDescriptorUtils.protoFileToFileDescriptor(ProtobufFile.toProtoFileElement(PROTOBUF));
        var type = file.findMessageTypeByName("Stock");
        var stock = DynamicMessage.newBuilder(type).setField(type.findFieldByName("sku"), 4L)
            .setField(type.findFieldByName("units"), 70L).build();
        for (String framing : new String[] {"header", "prefix", "long prefix"}) {
            var serializer = new ProtobufKafkaSerializer<DynamicMessage>();
            serializer.configure(Map.of("apicurio.registry.url", arguments[0],
                "apicurio.registry.auto-register", "true", "apicurio.registry.use-id", "contentId",
                "apicurio.registry.headers.enabled", framing.equals("header"),
                "apicurio.registry.as-confluent", framing.equals("prefix")), false);
            RecordHeaders headers = new RecordHeaders();
            print("apicurio by " + framing, headers, serializer.serialize("stock", headers, stock));
        }

        Schema schema = new Schema.Parser().parse(AVRO);
        GenericData model = new GenericData();
        model.addLogicalTypeConversion(new Conversions.UUIDConversion());
        model.addLogicalTypeConversion(new Conversions.BigDecimalConversion());
        var payment = new GenericData.Record(schema);
        payment.put("sku", 4L);
        payment.put("id", UUID.fromString("12c97f90-d32c-4720-b567-7ff62d95cc2b"));
        payment.put("amount", new BigDecimal("-1234.25"));
        var bytes = new ByteArrayOutputStream();
        new GenericDatumWriter<>(schema, model).write(payment, EncoderFactory.get().directBinaryEncoder(bytes, null));
        print("avro with logical types", new RecordHeaders(), bytes.toByteArray());
        System.exit(0);
    }

    static void print(String name, RecordHeaders headers, byte[] value) {
        StringJoiner texts = new StringJoiner(",", "{", "}");
        headers.forEach(header -> texts.add('"' + header.key() + "\":" + encode(header.value())));
        System.out.printf("{\"name\":\"%s\",\"timestamp_ms\":%d,\"headers\":%s,\"key\":null,\"value\":%s}%n",
            name, System.currentTimeMillis(), texts, encode(value));
    }

    static String encode(byte[] bytes) {
        return '"' + Base64.getEncoder().encodeToString(bytes) + '"';
    }
}
