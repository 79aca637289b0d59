#!/usr/bin/env bash
# Creates a certificate authority and a client's certificate for the tests of the Python and Java clients.
#
#   create-client-certificate.sh FOLDER     writes client-ca.pem, client.pem and client.key
set -euo pipefail
cd "$1"
# Without its own configuration, openssl would add the extensions that the machine's configuration lists.
printf '[req]\ndistinguished_name = name\n[name]\n' >openssl.cnf
create=(openssl req -config openssl.cnf -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2)
"${create[@]}" -subj /CN=operator -addext basicConstraints=critical,CA:TRUE -keyout client-ca.key -out client-ca.pem
"${create[@]}" -subj /CN=client -addext extendedKeyUsage=clientAuth -CA client-ca.pem -CAkey client-ca.key \
    -keyout client.key -out client.pem
