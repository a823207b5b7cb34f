# build.sh stages the files. The bundled Python must not be stripped, recompiled or scanned.
%global __os_install_post %{nil}
%global _build_id_links none
%global debug_package %{nil}

Name: esnode
Version: %{esnode_version}
Release: 1
Summary: Power-aware agent for GPU racks
License: Apache-2.0
AutoReqProv: no
Requires: glibc >= 2.28
# Conditional, because a container has neither package.
Requires: (kernel >= 5.3 if kernel)
Requires: (systemd >= 240 if systemd)
Suggests: ipmitool

%description
Telemetry, rack power capping and job migration without a controller.
Includes its own Python.

%install
cp -al %{esnode_root}/. %{buildroot}

%pre -f %{esnode_before_unpack}

%post
if [ "$1" = 1 ]; then /usr/lib/esnode/service.sh install; fi

%preun
if [ "$1" = 0 ]; then /usr/lib/esnode/service.sh remove; fi

%postun
if [ "$1" != 0 ]; then
    /usr/lib/esnode/service.sh upgrade
elif [ -d /run/systemd/system ]; then
    systemctl daemon-reload
fi

%files
%defattr(-,root,root,-)
%dir /etc/esnode
/usr/bin/esnode*
/usr/lib/esnode
/usr/lib/systemd/system/esnode*
/usr/share/bash-completion/completions/esnode
/usr/share/fish/vendor_completions.d/esnode.fish
/usr/share/zsh/site-functions/_esnode
%doc /usr/share/man/man1/esnode.1.gz
%doc /usr/share/doc/esnode
