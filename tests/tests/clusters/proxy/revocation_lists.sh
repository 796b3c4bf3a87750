# Makes the CA, the clients and the revocation lists for a test in tls.rs, in the current directory.
set -e
printf '[req]\ndistinguished_name=dn\n[dn]\n[ca]\ndefault_ca=own\n[delta]\n2.5.29.27=critical,DER:02:01:01\n' > ca.cnf
printf '[own]\ndatabase=index.txt\ncertificate=ca.pem\nprivate_key=ca.key\ndefault_md=sha256\n' >> ca.cnf
new="openssl req -config ca.cnf -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30"
$new -keyout ca.key -out ca.pem -subj /CN=partners -addext basicConstraints=critical,CA:TRUE
for name in lost good; do
  $new -CA ca.pem -CAkey ca.key -keyout $name.key -out $name.pem -subj /CN=$name \
    -addext extendedKeyUsage=clientAuth
done
touch index.txt
openssl ca -config ca.cnf -revoke lost.pem
# Without `crlnumber`, the list has version 1. This one has also expired.
openssl ca -config ca.cnf -gencrl -crl_lastupdate 20200101000000Z -crl_nextupdate 20200102000000Z -out old.crl
echo crlnumber=crlnumber >> ca.cnf
echo 01 > crlnumber
openssl ca -config ca.cnf -gencrl -crldays 30 -crlexts delta -out delta.crl
printf 'R\t400101000000Z\t200101000000Z\t%s\tunknown\t/CN=other\n' $(seq 100001 199999) >> index.txt
openssl ca -config ca.cnf -gencrl -crldays 30 -out large.crl
openssl crl -in large.crl -outform DER -out large.der
