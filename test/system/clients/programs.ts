/** The client programs, the content that each downloads, and the words in which each reports a failure. */
import { execFileSync } from 'node:child_process'
import { dirname } from 'node:path'
import type { TlsSites } from '../../lab/traffic/tls-sites.ts'

/** A client program. */
export interface Program {
  /** A script that downloads from the origin `$URL`, in an empty folder. It trusts `$CA`, and has `$OPTIONS`. */
  readonly script: string
  /** The program's own options that map a name to an address. A program without any gets a hosts file. */
  readonly pin?: (name: string, address: string) => string
  /** The output after a download, and after each failure. A timeout matches none of them. */
  readonly served: RegExp
  readonly unresolved: RegExp
  readonly reset: RegExp
  readonly refused: RegExp
}

const npm = execFileSync('which', ['npm'], { encoding: 'utf8' }).trim()

/** The search path of the scripts. */
export const path = `${dirname(process.execPath)}:/usr/sbin:/usr/bin:/sbin:/bin`

const curl = (family: 4 | 6): Program => ({
  script: `curl -${family} -sSv --cacert "$CA" $OPTIONS "$URL/"`,
  pin: (name, address) => `--resolve ${name}:443:${family === 6 ? `[${address}]` : address}`,
  served: /Page of listed\.example\.test/,
  unresolved: /Could not resolve host/,
  reset: /Connection reset by peer/,
  refused: /Connection refused/,
})

export const programs = {
  curl: curl(4),
  'curl over IPv6': curl(6),
  git: {
    script: 'GIT_SSL_CAINFO="$CA" git clone "$URL/sample.git" && cat sample/sample.txt',
    served: /Content of the sample/,
    unresolved: /Could not resolve host/,
    // GnuTLS does not name the error of the socket.
    reset: /Connection reset by peer|handshake.*Error in the pull function/,
    refused: /Couldn't connect to server|Connection refused/,
  },
  apt: {
    script: String.raw`mkdir -p etc/apt/apt.conf.d etc/apt/preferences.d var/lib/apt/lists/partial var/cache/apt
      echo "deb [trusted=yes] $URL/debian ./" >etc/apt/sources.list
      printf 'Dir "%s"; Acquire::https::CaInfo "%s"; Acquire::Retries 0; APT::Sandbox::User root;\n' "$PWD" "$CA" >apt.conf
      export APT_CONFIG=$PWD/apt.conf
      apt-get update --error-on=any && apt-get download sample && dpkg-deb -x sample_*.deb . && cat sample.txt`,
    served: /Content of the sample/,
    unresolved: /Could not resolve '/,
    reset: /Connection reset by peer|handshake.*Error in the pull function/,
    refused: /Connection refused/,
  },
  npm: {
    script: `echo {} >package.json
      ${npm} install --registry "$URL/npm/" --cafile "$CA" --globalconfig "$PWD/none" --fetch-retries 0 \
        --no-audit --no-fund --no-update-notifier sample && cat node_modules/sample/sample.txt`,
    served: /Content of the sample/,
    unresolved: /ENOTFOUND/,
    reset: /ECONNRESET/,
    refused: /ECONNREFUSED/,
  },
  pip: {
    script: `/usr/bin/python3 -m pip --isolated install -vv --no-index --find-links "$URL/pip/index.html" --cert "$CA" \
      --retries 0 --disable-pip-version-check --target . sample && cat sample.txt`,
    served: /Content of the sample/,
    unresolved: /Name or service not known/,
    reset: /Connection reset by peer/,
    refused: /Connection refused/,
  },
  Chromium: {
    script: `chromium --headless --no-sandbox --disable-gpu --disable-background-networking --user-data-dir="$PWD" \
      --ignore-certificate-errors-spki-list="$KEYS" \${OPTIONS:+"$OPTIONS"} --dump-dom "$URL/" 2>&1 |
      grep -oE 'Page of [a-z.]+|(ERR|DNS_PROBE)_[A-Z_]+' | sort -u`,
    pin: (name, address) => `--host-resolver-rules=MAP ${name} ${address}`,
    served: /^Page of listed\.example\.test$/m,
    unresolved: /ERR_NAME_NOT_RESOLVED|DNS_PROBE_/,
    reset: /ERR_CONNECTION_RESET/,
    refused: /ERR_CONNECTION_REFUSED/,
  },
} satisfies Readonly<Record<string, Program>>

/** Fills the sites with the repositories of Git, apt, npm and pip. `origin` serves npm's archive. */
export function publishSamples({ root }: TlsSites, origin: string): void {
  const script = String.raw`
    mkdir -p package/DEBIAN debian npm
    echo 'Content of the sample' >package/sample.txt
    printf 'Package: sample\nVersion: 1\nArchitecture: all\nMaintainer: Test\nDescription: Sample\n' >package/DEBIAN/control
    dpkg-deb --build package debian/sample.deb
    digest() { sha256sum "$1" | cut -d ' ' -f 1; }
    cp package/DEBIAN/control debian/Packages
    printf 'Filename: sample.deb\nSize: %s\nSHA256: %s\n' $(stat -c %s debian/sample.deb) $(digest debian/sample.deb) >>debian/Packages
    echo '{"name": "sample", "version": "1.0.0"}' >package/package.json
    tar -czf npm/sample.tgz package
    printf '{"name": "sample", "versions": {"1.0.0": {"name": "sample", "version": "1.0.0", "dist": {"tarball": "%s"}}}}' "$0/npm/sample.tgz" >npm/sample
    mkdir pip sample-1.dist-info
    printf 'Metadata-Version: 2.1\nName: sample\nVersion: 1\n' >sample-1.dist-info/METADATA
    printf 'Wheel-Version: 1.0\nRoot-Is-Purelib: true\n' >sample-1.dist-info/WHEEL
    touch sample-1.dist-info/RECORD
    /usr/bin/python3 -m zipfile -c pip/sample-1-py3-none-any.whl package/sample.txt sample-1.dist-info
    echo '<!DOCTYPE html><a href="sample-1-py3-none-any.whl">sample</a>' >pip/index.html
    git -C package init
    git -C package add .
    git -C package -c user.name=Test -c user.email=test@example.test commit -m Sample
    git clone --bare package sample.git
    git -C sample.git update-server-info`
  execFileSync('sh', ['-ec', script, origin], { cwd: root, env: { PATH: path }, stdio: 'pipe' })
}
