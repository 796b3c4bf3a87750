"""Tomcat and nginx, with their default limits. Clients speak HTTP/1.1, each on its own connection.

Both servers read the body of a request to `/work`, wait `ms` milliseconds, and return its length.
"""
import contextlib
import time
from concurrent.futures import ThreadPoolExecutor

from harness.backends import start_nginx
from harness.client import Client
from harness.processes import check, free_port, temporary_path
from harness.sizes import size

from . import DEBIAN, Operation, start_server

BODY = b"x" * 100_000
# More than the 8 kB that both servers accept.
LARGE_TEXT = "x" * 12_000

NGINX_SERVER = """
    keepalive_requests 1000;
    client_body_buffer_size 1m;
    location /work { content_by_lua_block {
      ngx.req.read_body()
      ngx.sleep(ngx.var.arg_ms / 1000)
      ngx.print(#(ngx.req.get_body_data() or ""))
    } }"""

TOMCAT_SERVER = """<Server port="-1"><Service name="Catalina">
  <Connector address="127.0.0.1" port="{port}">
    <UpgradeProtocol className="org.apache.coyote.http2.Http2Protocol"/>
  </Connector>
  <Engine name="Catalina" defaultHost="localhost"><Host name="localhost" appBase="webapps"/></Engine>
</Service></Server>"""
TOMCAT_WEB = """<web-app xmlns="https://jakarta.ee/xml/ns/jakartaee" version="6.0">
  <servlet><servlet-name>jsp</servlet-name><servlet-class>org.apache.jasper.servlet.JspServlet</servlet-class></servlet>
  <servlet><servlet-name>work</servlet-name><jsp-file>/work.jsp</jsp-file></servlet>
  <servlet-mapping><servlet-name>work</servlet-name><url-pattern>/work</url-pattern></servlet-mapping>
</web-app>"""
TOMCAT_PAGE = """<%@ page session="false" %><%
  int length = request.getInputStream().readAllBytes().length;
  Thread.sleep(Long.parseLong(request.getParameter("ms")));
  out.print(length);
%>"""


def start_nginx_server():
    """Returns the ports for HTTP/1.1 and for HTTP/2."""
    http2_port = free_port()
    return start_nginx(f"listen 127.0.0.1:{http2_port} http2; {NGINX_SERVER}").port, http2_port


def start_tomcat():
    """Returns the port, which speaks both versions of HTTP."""
    port, home, base = free_port(), DEBIAN / "usr/share/tomcat10", temporary_path("tomcat")
    files = {"conf/server.xml": TOMCAT_SERVER.format(port=port), "webapps/ROOT/WEB-INF/web.xml": TOMCAT_WEB,
             "webapps/ROOT/work.jsp": TOMCAT_PAGE}
    for name, content in files.items():
        (base / name).parent.mkdir(parents=True, exist_ok=True)
        (base / name).write_text(content)
    libraries = f"{home}/lib/*:{home}/bin/tomcat-juli.jar:{DEBIAN}/usr/share/java/eclipse-jdt-core.jar"
    tomcat = start_server(port, "java", "-cp", f"{home}/bin/bootstrap.jar:{libraries}", f"-Dcatalina.home={home}",
                          f"-Dcatalina.base={base}", "org.apache.catalina.startup.Bootstrap", "start")
    tomcat.wait_until(lambda: Client(port).fetch("/work?ms=0"))
    return port


def post(endpoint, body=BODY, delay_ms=0):
    with contextlib.closing(Client(endpoint.port)) as client:
        length = client.fetch(f"/work?ms={delay_ms}", {"content-type": "application/octet-stream"}, body)
    check(int(length) == len(body), f"the server has received {length} bytes")


def post_beside(endpoint, path, headers):
    """Sends a GET that the server refuses, while 10 POSTs wait. Only the POSTs must succeed."""
    with ThreadPoolExecutor(10) as pool:
        posts = [pool.submit(post, endpoint, b"x", size(1000, 200)) for _ in range(10)]
        time.sleep(size(0.3, 0.1))
        with contextlib.suppress(OSError), contextlib.closing(Client(endpoint.port)) as client:
            client.status(path, headers)
    for waiting in posts:
        waiting.result()


def operations(posts, clients):
    return [
        Operation(f"POST of 100 kB, {clients} at a time", post, size(posts, 8), size(clients, 4)),
        Operation("response after 1 s, 100 at a time", lambda endpoint: post(endpoint, b"x", size(1000, 10)),
                  size(300, 4), size(100, 4)),
        Operation("10 POSTs beside a URL of 12 kB",
                  lambda endpoint: post_beside(endpoint, f"/work?ms=0&q={LARGE_TEXT}", {}), size(3, 1)),
        Operation("10 POSTs beside a cookie of 12 kB",
                  lambda endpoint: post_beside(endpoint, "/work?ms=0", {"cookie": f"a={LARGE_TEXT}"}), size(3, 1)),
    ]
