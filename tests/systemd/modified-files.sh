#!/bin/sh
# Upgrades a package whose data file was modified. Run it only in a test systemd, with units/package at /packages.
set -eux
cd "$(mktemp -d)"
data='/usr/share/site/data/a b.db'

mkdir about
for field in name summary description license maintainer; do echo site >about/$field; done
echo all >about/arch
for script in preinst postinst; do
  sed 's/@NAME@/site/g; s/@PROGRAM@/true/; s/@[A-Z]*@//g' /packages/tree/$script >about/$script
done

mkdir -p 1/usr/share/site/data 2/usr/share/site
echo old | tee "1$data" 1/usr/share/site/unchanged >1/usr/share/site/code
echo new >2/usr/share/site/code
for kind in rpm deb; do
  for version in 1 2; do
    echo $version >about/version
    COMPRESS=none sh /packages/pack $kind $version about .
  done
done

rpm -i --nodeps site-1-*.rpm
echo mine | tee "$data" >/usr/share/site/code
if rpm -U --nodeps site-2-*.rpm 2>refusal; then exit 1; fi
grep -Fx "$data" refusal
grep -x mine "$data"
mv "$data" saved
rpm -U --nodeps site-2-*.rpm
rpm -e site

dpkg -i site_1_all.deb
echo mine | tee "$data" >/usr/share/site/code
chown -R 123 /usr/share/site/data
exec 3>>"$data"
dpkg -i site_2_all.deb
echo later >&3
[ "$(xargs <"$data")" = 'mine later' ]
[ "$(stat -c %u /usr/share/site/data)" = 123 ]
grep -x new /usr/share/site/code
[ ! -e /usr/share/site/unchanged ]
[ ! -e /usr/share/site.kept ]
