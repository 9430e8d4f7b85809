# Packages the files that node/deploy/release.sh has prepared. That script defines the quorate_* macros.

# The programs are already static and stripped, and the man pages are compressed.
%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none
# Keep this machine's name and clock out of the package.
%global _buildhost reproducible
%global source_date_epoch_from_changelog 0
%global use_source_date_epoch_as_buildtime 1

Name: quorate
Version: %{quorate_version}
Release: %{quorate_revision}
Summary: Distributed key-value store that can replace etcd
License: Apache-2.0
AutoReqProv: no
Requires(post): /usr/sbin/useradd, /usr/sbin/groupadd, /usr/bin/getent, /usr/bin/install

%description
Quorate serves etcd's v3 API, accepts etcd's flags, and starts on etcd's data
directory. This package contains the server, the command-line client and the
simulator.

%install
cp -a "%{quorate_root}/." "%{buildroot}"

%post
%include %{quorate_scripts}/postinst

%preun
%include %{quorate_scripts}/prerm

%postun
%include %{quorate_scripts}/postrm

%files
%dir /etc/quorate
%config(noreplace) /etc/quorate/quorate.conf
/usr/bin/*
/usr/lib/systemd/system/quorate.service
/usr/share/bash-completion/completions/*
/usr/share/fish/vendor_completions.d/*
/usr/share/zsh/site-functions/*
/usr/share/quorate
%dir /usr/share/doc/quorate
%license /usr/share/doc/quorate/copyright
%doc /usr/share/doc/quorate/*.md
%doc /usr/share/doc/quorate/docs
%doc /usr/share/man/man1/*
