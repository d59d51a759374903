<?xml version="1.0" encoding="UTF-8"?>
<!-- The libraries of JetcdTransaction.java, for `mvn dependency:copy-dependencies`. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>com.example</groupId>
  <artifactId>jetcd-transaction</artifactId>
  <version>1</version>
  <properties>
    <jetcd.version>0.8.6</jetcd.version>
  </properties>
  <dependencies>
    <dependency>
      <groupId>io.etcd</groupId>
      <artifactId>jetcd-core</artifactId>
      <version>${jetcd.version}</version>
    </dependency>
  </dependencies>
</project>
